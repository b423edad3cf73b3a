"""The filters that authenticate the requests of a route. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from net.proxy import syntax
from net.proxy.clusters import cluster_of
from net.proxy.parts import Parts
from net.proxy.syntax import Json, http_filter, some, with_headers
from net.proxy.table import MESH_LABEL, Entry
from net.proxy.vouched import BASIC_USER
from proto import http_pb2 as http
from proto.objects_pb2 import Frontend
from spec.http.files import htpasswd, text_in

AUTH_MS_MAX = 5_000


def authentication(parts: Parts, entry: Entry) -> Iterator[Json]:
    """Raises Lacking."""
    route = entry.route
    if entry.label != MESH_LABEL and (vouched := parts.vouched.removed_on(entry.service, route)):
        yield with_headers(dict.fromkeys(vouched, ""))
    if route.HasField("basic_auth"):
        users = {"inline_string": htpasswd(*parts.files(route.basic_auth))}
        yield http_filter("basic_auth.v3.BasicAuth", users=users, forward_username_header=BASIC_USER, realm="Login")
    if route.HasField("jwt_auth"):
        yield _jwt(parts, route.jwt_auth)
    if route.HasField("external_auth"):
        yield _external(parts, entry.service, route.external_auth)


def _names(names: Sequence[str]) -> Json:
    return some(patterns=[{"exact": name.lower()} for name in names])


def _external(parts: Parts, service: Frontend, auth: http.ExternalAuth) -> Json:
    about = {
        "x-forwarded-method": "%REQ(:method)%",
        "x-forwarded-host": "%REQ(:authority)%",
        "x-forwarded-uri": "%REQ(:path)%",
        "x-forwarded-for": syntax.CLIENT_ADDRESS,
    }
    asked = syntax.asking(cluster_of(parts, parts.sibling(service, auth.service), auth.port), AUTH_MS_MAX, about)
    passed = some(
        allowed_upstream_headers=_names(auth.headers), allowed_client_headers_on_success=_names(["set-cookie"])
    )
    return http_filter(
        "ext_authz.v3.ExtAuthz",
        http_service=asked | some(path_override=auth.path, authorization_response=passed),
        allowed_headers={"patterns": [syntax.pattern(".+")]},
        disallowed_headers=_names(["connection", "upgrade", "expect", "transfer-encoding"]),
        status_on_error={"code": 503},
    )


def _jwt(parts: Parts, auth: http.JwtAuth) -> Json:
    provider = some(
        issuer=auth.issuer,
        audiences=list(auth.audiences),
        local_jwks={"inline_string": text_in(*parts.files(auth.keys))},
        forward=True,
        claim_to_headers=[{"header_name": name, "claim_name": claim} for name, claim in sorted(auth.claims.items())],
    )
    rule = {"match": {"prefix": ""}, "requires": {"provider_name": "route"}}
    return http_filter("jwt_authn.v3.JwtAuthentication", providers={"route": provider}, rules=[rule])
