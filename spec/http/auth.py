"""Defines the keys under an HTTP route's `auth`: basic, JWT and external authentication.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping; a bare
value sets the key `short`. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

import hashlib
import re
from urllib.parse import urlsplit

from proto.http_pb2 import JwtAuth, Route
from spec.http.fields import CONFIG, HEADERS, SECRET, SERVICE, CheckedTable, header_problem
from spec.http.files import ContentOf
from spec.http.htpasswd import read_users
from spec.kinds import Choice, Duration, Text, TextList
from spec.problems import KeyPath
from spec.table import Field, Part

REFRESH_MS = 60_000
KEY_SET_BYTES_MAX = 32 << 10  # measured in the form that is sent to the proxies
_NEEDED_HEADERS = (
    "x-fairway-",
    "x-envoy-",
    "x-forwarded-proto",
    "content-length",
    "transfer-encoding",
    "sec-websocket-",
)
_URL_CHARACTERS = r"[A-Za-z0-9/._~!$&'()*+,;=:@%?-]*"


def header_prefix(name: str) -> str:
    """Returns "remote-" for "Remote-*". Returns "" for a plain name, or a prefix of a header that the proxy needs."""
    prefix = name.lower()[:-1] if name.endswith("-*") else ""
    return "" if any(header.startswith(prefix) for header in _NEEDED_HEADERS) else prefix


def key_set_name(auth: JwtAuth) -> str:
    return hashlib.sha256(f"{auth.url} {auth.ca.name}".encode()).hexdigest()[:32]


def auth_needing_newer_build(route: Route, content_of: ContentOf) -> str:
    """Names the route's `auth` settings that older builds would misread, as a plural phrase, or returns "".

    These need feature level 7, a version of the cluster's data that all hosts must support. This function covers only
    new kinds of values under keys that older builds already know.
    """
    if any(map(header_prefix, route.external_auth.headers)):
        return "header prefixes in auth.external"
    try:
        needs_newer_build = (
            route.HasField("basic_auth") and read_users(content_of(route.basic_auth) or b"").needs_newer_build
        )
    except ValueError:  # the content check reports this
        needs_newer_build = False
    return "htpasswd files with more than passwords and {SHA} hashes" if needs_newer_build else ""


def _url_problem(url: str) -> str:
    if not url.startswith("https://"):
        return "must begin with https://, since whoever can change the keys can log in"
    if "@" in re.split("[/?]", url)[2]:
        return "must not contain a user or password"
    try:
        parts = urlsplit(url)
        well_formed = parts.hostname and parts.port != 0 and re.fullmatch(_URL_CHARACTERS, re.sub(r"[][]", "", url))
    except ValueError:
        well_formed = None
    return "" if well_formed else "is not a URL such as https://example.com/jwks"


def _check_jwt(auth: JwtAuth, at: KeyPath) -> None:
    if not auth.url:
        if not auth.HasField("keys"):
            at.refuse("needs keys or url")
    elif not auth.issuer:
        at.refuse("needs issuer with url, since a provider may sign for others with the same keys")


def _passed_header_problem(name: str) -> str:
    if name.endswith("*") and not header_prefix(name):
        return "must be a prefix such as Remote-* that covers none of the proxy's own headers"
    return header_problem(name)


_JWT = CheckedTable(
    Field("keys", "keys", SECRET, "Secret with a JSON Web Key Set"),
    Field("url", "url", Text(rule=_url_problem, characters_max=2048), "Or the HTTPS address of one", needs_value=True),
    Field("ca", "ca", CONFIG, "Config with the CA of that server; default: the public ones"),
    Field("refresh", "refresh_ms", Duration(5_000, 86_400_000), "How often the keys are fetched; default: 1m"),
    Field("issuer", "issuer", Text(), "Required `iss`", needs_value=True),
    Field("audiences", "audiences", TextList(count_max=32), "Accepted `aud`", needs_value=True),
    Field("claims", "claims", HEADERS, "`HEADER: CLAIM` to pass to the service"),
    exclusive=(("keys", "url"), ("keys", "ca"), ("keys", "refresh")),
    rule=_check_jwt,
)
_EXTERNAL = CheckedTable(
    *SERVICE,
    Field(
        "path",
        "path",
        Text(f"/{_URL_CHARACTERS}", "/verify", what="a path", characters_max=1024),
        "Path to ask, with or without a query; default: that of the request",
    ),
    Field("method", "method", Choice({"GET": "GET"}), "`GET`; default: that of the request"),
    Field(
        "headers",
        "headers",
        TextList(Text(rule=_passed_header_problem, characters_max=256), count_max=64),
        "Headers of its answer to pass to the service, also `Remote-*`",
    ),
    needs=("service",),
)
AUTH = (
    Field("auth.basic", "basic_auth", SECRET, "Secret with an htpasswd file, or lines of `USER:PASSWORD`"),
    Field("auth.jwt", "jwt_auth", Part(_JWT, short="keys"), "Require a bearer token"),
    Field("auth.external", "external_auth", Part(_EXTERNAL, short="service"), "Ask a service; 2xx allows the request"),
)
