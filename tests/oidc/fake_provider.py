"""An identity provider in memory, whose answers a test can bend."""

from __future__ import annotations

import base64
import hashlib
import json
from urllib.parse import unquote_plus

import trio
from joserfc import jwk, jws

from daemon.access.oidc.http import REQUEST_S_MAX, Request
from proto.process import clock

ISSUER = "https://login.test"
CLIENT = "fairway"


def new_key(key_id="one"):
    return jwk.generate_key("EC", "P-256", {"kid": key_id})


class FakeProvider:
    """Has the `send` of `daemon.access.oidc.http.Web`."""

    def __init__(self):
        self.key = new_key()
        self.published = [self.key.as_dict(private=False)]
        endpoints = {f"{name}_endpoint": f"{ISSUER}/{name}" for name in ("device_authorization", "token", "userinfo")}
        self.configuration = {
            "issuer": ISSUER,
            "jwks_uri": f"{ISSUER}/keys",
            "revocation_endpoint": f"{ISSUER}/revocation",
            "code_challenge_methods_supported": ["S256"],
            **endpoints,
        }
        self.device = {
            "device_code": "device",
            "user_code": "ABCD",
            "verification_uri": f"{ISSUER}/go",
            "expires_in": 90,
        }
        self.person = {"sub": "1", "preferred_username": "Anna", "groups": ["devs"]}
        self.only_in_userinfo = {}
        self.errors = []  # of the next polls
        self.left_out = set()  # of token responses
        self.secret, self.secret_in_form = "", False
        self.down = ""  # or "refusing", "silent", "html"
        self.refresh_tokens = set()  # that are valid; each works once
        self.requests = []  # (path, time)
        self._challenge = ""

    def token(self, now_unix_s=None, header=None, key=None, **claims):
        now = int(now_unix_s or clock.unix_s())
        claims = {"iss": ISSUER, "aud": CLIENT, "sub": "1", "iat": now, "exp": now + 300, **claims}
        payload = json.dumps({name: value for name, value in claims.items() if value is not None})
        header = {"alg": "ES256", "kid": (key or self.key).kid} if header is None else header
        registry = jws.JWSRegistry(algorithms=[header["alg"]], strict_check_header=False)
        return jws.serialize_compact(header, payload, key or self.key, registry=registry)

    def times(self, path):
        return [time for each, time in self.requests if each == path]

    async def send(self, request: Request) -> tuple[int, bytes]:
        path = request.url.removeprefix(f"{ISSUER}/")
        self.requests.append((path, trio.current_time()))
        await trio.sleep(REQUEST_S_MAX if self.down == "silent" else 0.01)
        if self.down == "html":
            return 502, b"<html>Bad Gateway</html>"
        if self.down:
            raise OSError("no answer")
        if request.form is None:
            known = {
                ".well-known/openid-configuration": self.configuration,
                "keys": {"keys": self.published},
                "userinfo": self.person | self.only_in_userinfo,
            }
            status, answer = (200, known[path]) if path in known else (404, {})
        else:
            status, answer = self._post(path, request.form, request.authorization)
        return status, json.dumps(answer).encode()

    def _post(self, path, form, authorization):
        basic = unquote_plus(base64.b64decode(authorization.removeprefix("Basic ")).decode().partition(":")[2])
        if (form.get("client_secret", "") if self.secret_in_form else basic) != self.secret:
            return 401, {"error": "invalid_client"}
        if path == "device_authorization":
            self._challenge, self.scope = form.get("code_challenge", ""), form["scope"]
            return 200, self.device
        if path == "revocation":
            self.refresh_tokens.discard(form["token"])
            return 200, {}
        if (used := form.get("refresh_token")) is None:
            proof = base64.urlsafe_b64encode(hashlib.sha256(form["code_verifier"].encode()).digest())
            if proof.decode().rstrip("=") != self._challenge:
                return 400, {"error": "invalid_grant"}
            if self.errors:
                return 403, {"error": self.errors.pop(0)}
        elif used not in self.refresh_tokens:
            return 400, {"error": "invalid_grant", "error_description": f"{used} is not valid"}
        fresh = f"refresh-{len(self.requests)}"
        if "refresh_token" not in self.left_out:
            self.refresh_tokens = self.refresh_tokens - {used} | {fresh}
        tokens = {"access_token": "access", "id_token": self.token(**self.person), "refresh_token": fresh}
        return 200, {name: value for name, value in tokens.items() if name not in self.left_out}
