"""Defines issuers, the ACME servers from which routes get their certificates (`fairway issuer`).

A DNS "hook" is a program that sets the TXT records for a challenge. A "sealed" field is stored encrypted.

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py). `at` is the option being
checked, and collects its errors.
"""

from __future__ import annotations

import re

from proto import http_pb2 as http
from proto.rules.levels import MONITORING_LEVEL, RELEASES_LEVEL
from spec.cluster_address import BUILTIN_HOOKS, HOOK, HOOK_ABOUT, HOOK_ENV, check_hook_env
from spec.forms import CA_PEM, Form, Sealed
from spec.http.routes import CLUSTER_ISSUER
from spec.kinds import Choice, Text, one_of
from spec.problems import KeyPath
from spec.table import Field

LETS_ENCRYPT_DIRECTORY = "https://acme-v02.api.letsencrypt.org/directory"
CHALLENGES = Choice(
    {
        "http-01": http.CHALLENGE_KIND_HTTP,
        "tls-alpn-01": http.CHALLENGE_KIND_TLS_ALPN,
        "dns-01": http.CHALLENGE_KIND_DNS,
    }
)


def _check(issuer: http.Issuer, at: KeyPath) -> None:
    if issuer.meta.name == CLUSTER_ISSUER:
        at["name"].refuse("is that of the cluster's own CA")
    if issuer.challenge == http.CHALLENGE_KIND_DNS and not issuer.dns_hook:
        at["challenge"].refuse("needs dns-hook")
    if issuer.dns_hook in BUILTIN_HOOKS:
        check_hook_env(issuer.dns_hook, issuer.sealed_env, at)
    elif issuer.sealed_env:
        at["env"].refuse(f"needs dns-hook {one_of(BUILTIN_HOOKS)}")
    if issuer.eab_key_id and not issuer.sealed_eab_key:
        at["eab-kid"].refuse("needs eab-hmac-key")
    if issuer.sealed_eab_key and not issuer.eab_key_id:
        at["eab-hmac-key"].refuse("needs eab-kid")


def binding_key(text: str) -> str:
    """Converts an account binding key to unpadded base64url. CAs hand it out in either base64 alphabet."""
    return text.rstrip("=").replace("+", "-").replace("/", "_")


def _binding_key_problem(text: str) -> str:
    key = binding_key(text)
    return "" if re.fullmatch(r"[A-Za-z0-9_-]+", key) and len(key) % 4 != 1 else "must be in base64, as the CA gave it"


def _level(issuer: http.Issuer) -> int:
    """Returns the feature level (version of the cluster's data) that the issuer needs.

    An older leader would store the sealed fields in plaintext.
    """
    return RELEASES_LEVEL if issuer.sealed_env else MONITORING_LEVEL if issuer.sealed_eab_key else 0


def _fill_defaults(issuer: http.Issuer) -> None:
    issuer.directory = issuer.directory or LETS_ENCRYPT_DIRECTORY


ISSUER = Form(
    Field(
        "directory", "directory", Text(r"https://\S+", what="an HTTPS URL"), "ACME directory (default: Let's Encrypt)"
    ),
    Field("email", "email", Text(r"[^@\s,]+@[^@\s,]+", what="an email address"), "contact of the account"),
    Field("challenge", "challenge", CHALLENGES, "http-01 (default), tls-alpn-01 or dns-01"),
    Field("dns-hook", "dns_hook", HOOK, f"sets TXT records: {HOOK_ABOUT}"),
    HOOK_ENV,
    Field("profile", "profile", Text(r"[\w-]{1,64}", what="a name"), "certificate profile, such as shortlived"),
    Field("ca", "ca_pem", CA_PEM, "CA of a private ACME server, as text in PEM"),
    Field("eab-kid", "eab_key_id", Text(r"\S{1,256}", what="a key ID"), "key ID for external account binding"),
    Field("eab-hmac-key", "sealed_eab_key", Sealed(rule=_binding_key_problem), "HMAC key for external account binding"),
    level=_level,
    rule=_check,
    settle=_fill_defaults,
)
