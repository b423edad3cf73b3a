"""Builds the Envoy filters that authenticate the requests of a route. Pure.

The "checker" is Fairway's process for the password hashes that Envoy cannot check. Identity headers are those in which
authentication passes the caller's identity to a service.
"""

from __future__ import annotations

import functools
import hashlib
import json
from collections.abc import Iterator, Sequence

from net.proxy import checker_protocol as checker
from net.proxy import syntax
from net.proxy.builder import ConfigBuilder
from net.proxy.clusters import cluster_of
from net.proxy.peers import add_aggregate
from net.proxy.syntax import Json, http_filter, seconds, truthy_fields, typed
from net.proxy.table import RouteEntry
from proto import http_pb2 as http
from proto.objects_pb2 import FileMount, Frontend
from spec.http.auth import header_prefix, key_set_name
from spec.http.files import text_in
from spec.http.htpasswd import SHA1, read_users

AUTH_MS_MAX = 5_000
# Envoy's default back-off for this kind of policy is a second. It also makes `max_interval` the timeout of each try.
_BACK_OFF = {"base_interval": "0.025s", "max_interval": seconds(AUTH_MS_MAX)}
_CONNECT_RETRIES = {"retry_on": "connect-failure", "num_retries": 2, "retry_back_off": _BACK_OFF}
# These limits apply per users file, so that no file starves another.
CHECKER_CONNECTIONS_MAX = 256
CHECKER_WAITING_MAX = 10_000

FILES_KEPT_MAX = 256
_OPTIONS = "extensions.upstreams.http.v3.HttpProtocolOptions"
_ORIGINAL_REQUEST_HEADERS = {
    "x-forwarded-method": "%REQ(:method)%",
    "x-forwarded-host": "%REQ(:authority)%",
    "x-forwarded-uri": "%REQ(:path)%",
    "x-forwarded-for": syntax.CLIENT_ADDRESS,
    # These are nginx's names for the same values. Services that know both sets of names prefer these.
    "x-real-ip": syntax.CLIENT_ADDRESS,
    "x-original-method": "%REQ(:method)%",
    "x-original-uri": "%REQ(:path)%",
    "x-original-url": "%REQ(x-forwarded-proto)%://%REQ(:authority)%%REQ(:path)%",
}
# Envoy reports its own failure to a gRPC request with status 200, which its ext_authz filter would treat as approval.
# So the auth request gets its Content-Type only as it is sent upstream, and never that of gRPC.
_CONTENT_TYPE = "x-fairway-content-type"
# Envoy's ext_authz filter reuses the request's method, accepts only status 200, and keeps only the last value of a
# repeated header. These scripts work around that.
_USE_GET_SCRIPT = 'headers:replace(":method", "GET")'
_AUTH_REQUEST_SCRIPT = """\
function envoy_on_request(it)
  local headers = it:headers()
  local kind = headers:get("{name}") or ""
  headers:remove("{name}")
  if kind ~= "" and not kind:lower():find("^application/grpc") then headers:replace("content-type", kind) end
  {more}
end
"""
_ACCEPT_ANY_2XX = """\
function envoy_on_response(it)
  local headers, repeated = it:headers(), {}
  if headers:get(":status"):sub(1, 1) ~= "2" then return end
  if (headers:get("grpc-status") or "0") ~= "0" then return headers:replace(":status", "503") end
  headers:replace(":status", "200")
  for name in pairs(headers) do
    if name ~= "set-cookie" and headers:getNumValues(name) > 1 then repeated[name] = headers:get(name) end
  end
  for name, joined in pairs(repeated) do headers:replace(name, joined) end
end
"""
# Valid host headers. With any other form, such as "a.test:1@b.test", the login service and the routes may see different
# host names.
_HOST = r"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]*)?"
# Envoy recognizes only one capitalization of "Bearer", anywhere in the header. The script normalizes or removes the
# header, so that a service never sees a token that Envoy has not verified.
_NORMALIZE_BEARER = """\
function envoy_on_request(it)
  local value = it:headers():get("authorization") or ""
  local lower = value:lower()
  if lower:find("^bearer +[%w._=-]+$") then
    it:headers():replace("authorization", "Bearer " .. value:match("%S+$"))
  elseif lower:find("bearer%s") then
    it:headers():remove("authorization")
  end
end
"""
# A key set that matches no token: its public key is a hash value, so nobody has the private key.
_NO_KEYS = '{"keys":[{"kty":"OKP","crv":"Ed25519","x":"47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU"}]}'


def authentication(builder: ConfigBuilder, entry: RouteEntry) -> Iterator[Json]:
    """Yields a route's authentication filters. Raises NotAvailable."""
    route = entry.route
    if not entry.in_mesh and (identity_headers := builder.identity_headers.removed_on(entry.service, route)):
        yield _header_removal_filter(identity_headers)
    if route.HasField("basic_auth"):
        yield _basic_auth_filter(builder, entry.service.tenant, route.basic_auth)
    if route.HasField("jwt_auth"):
        yield from _jwt_filters(builder, entry.service.tenant, route.jwt_auth)
    if route.HasField("external_auth"):
        yield _valid_host_filter()
        yield _external_auth_filter(builder, entry.service, route.external_auth)


def _header_removal_filter(names: Sequence[str]) -> Json:
    steps = [
        {"remove_on_match": {"key_matcher": _header_matcher(name)}} if header_prefix(name) else {"remove": name}
        for name in names
    ]
    mutations = {"request_mutations": steps, "request_trailers_mutations": steps}
    return http_filter("header_mutation.v3.HeaderMutation", mutations=mutations)


def _valid_host_filter() -> Json:
    host = {"header": {"name": ":authority", "string_match": syntax.pattern(_HOST)}}
    policy = {"permissions": [host], "principals": [{"any": True}]}
    return http_filter("rbac.v3.RBAC", rules={"policies": {"host": policy}})


def _header_matcher(name: str) -> Json:
    return {"prefix": prefix} if (prefix := header_prefix(name)) else {"exact": name.lower()}


def _header_matchers(names: Sequence[str]) -> Json:
    return truthy_fields(patterns=list(map(_header_matcher, names)))


@functools.lru_cache(FILES_KEPT_MAX)
def _users(tenant: str, content: bytes) -> tuple[str, str]:
    """Returns the password checker's file name, or "" if Envoy can check all hashes, and the encoded users."""
    hashes = read_users(content).hashes
    if hashes and all(hashed.startswith(SHA1) for hashed in hashes.values()):
        return "", "\n".join(f"{user}:{hashed}" for user, hashed in hashes.items())
    text = json.dumps(hashes)
    return checker.FILE_PREFIX + hashlib.sha256(f"{tenant} {text}".encode()).hexdigest()[:32], text


def _basic_auth_filter(builder: ConfigBuilder, tenant: str, file: FileMount) -> Json:
    name, users = _users(tenant, *builder.files(file))
    if not name:
        return http_filter(
            "basic_auth.v3.BasicAuth",
            users={"inline_string": users},
            forward_username_header=checker.USER,
            realm=checker.REALM,
        )
    builder.users[name] = users
    auth_headers = {checker.TENANT: tenant, checker.FILE: name, checker.CLIENT: syntax.CLIENT_ADDRESS}
    cluster = _checker_cluster(builder, f"passwords>{tenant}/{file.name}")
    auth_service = syntax.http_service(cluster, 1000 * (checker.WAIT_S_MAX + checker.CHECK_S_MAX), auth_headers)
    response_options = {"allowed_upstream_headers": _header_matchers([checker.USER])}
    return http_filter(
        "ext_authz.v3.ExtAuthz",
        http_service=auth_service | {"path_override": "/", "authorization_response": response_options},
        allowed_headers=_header_matchers(["authorization"]),
        status_on_error={"code": 503},
    )


def _checker_cluster(builder: ConfigBuilder, name: str) -> str:
    socket = {"endpoint": {"address": {"pipe": {"path": str(builder.settings.folder / checker.SOCKET)}}}}
    options = typed(
        _OPTIONS,
        explicit_http_config={"http_protocol_options": {}},
        common_http_protocol_options={"idle_timeout": "1s"},  # lets a replaced checker exit after this time
    )
    limits = {"max_connections": CHECKER_CONNECTIONS_MAX, "max_pending_requests": CHECKER_WAITING_MAX}
    builder.clusters[name] = typed(
        "config.cluster.v3.Cluster",
        name=name,
        connect_timeout=seconds(AUTH_MS_MAX),
        load_assignment={"cluster_name": name, "endpoints": [{"lb_endpoints": [socket]}]},
        circuit_breakers={"thresholds": [limits]},
        typed_extension_protocol_options={f"envoy.{_OPTIONS}": options},
    )
    return name


def _external_auth_filter(builder: ConfigBuilder, service: Frontend, auth: http.ExternalAuth) -> Json:
    cluster = _auth_cluster(builder, builder.sibling(service, auth.service), auth)
    auth_service = syntax.http_service(
        cluster, AUTH_MS_MAX, _ORIGINAL_REQUEST_HEADERS | {_CONTENT_TYPE: "%REQ(content-type)%"}
    )
    response_options = truthy_fields(
        allowed_upstream_headers=_header_matchers(auth.headers),
        allowed_client_headers_on_success=_header_matchers(["set-cookie"]),
    )
    return http_filter(
        "ext_authz.v3.ExtAuthz",
        http_service=auth_service
        | {"retry_policy": _CONNECT_RETRIES}
        | truthy_fields(path_override=auth.path, authorization_response=response_options),
        allowed_headers={"patterns": [syntax.pattern(".+")]},
        disallowed_headers=_header_matchers(["connection", "upgrade", "expect", "transfer-encoding", "content-type"]),
        status_on_error={"code": 503},
    )


def _auth_cluster(builder: ConfigBuilder, target: Frontend, auth: http.ExternalAuth) -> str:
    """Adds the cluster for auth requests, since routes to the service must get unchanged responses.

    It only refers to the service's cluster. Envoy cancels a filter's requests when their own cluster changes, as one
    with endpoints does whenever a task comes or goes.
    """
    cluster = cluster_of(builder, target, auth.port)
    name = f"{cluster}/auth{auth.method}"
    base_cluster = builder.clusters[cluster]
    request_script = _AUTH_REQUEST_SCRIPT.format(name=_CONTENT_TYPE, more=auth.method and _USE_GET_SCRIPT)
    script = http_filter("lua.v3.Lua", default_source_code={"inline_string": request_script + _ACCEPT_ANY_2XX})
    filters = [script, http_filter("upstream_codec.v3.UpstreamCodec")]
    options = base_cluster["typed_extension_protocol_options"][f"envoy.{_OPTIONS}"] | {"http_filters": filters}
    add_aggregate(builder, name, [cluster], target.http)
    builder.clusters[name]["typed_extension_protocol_options"] = {f"envoy.{_OPTIONS}": options}
    return name


def _jwt_filters(builder: ConfigBuilder, tenant: str, auth: http.JwtAuth) -> Iterator[Json]:
    keys = (
        builder.desired.key_sets.get((tenant, key_set_name(auth))) if auth.url else text_in(*builder.files(auth.keys))
    )
    if not keys:  # answer 503, but still plan the JWT filter, so that a deploy validates the route
        yield http_filter("fault.v3.HTTPFault", abort={"http_status": 503, "percentage": syntax.share(0)})
    provider = truthy_fields(
        issuer=auth.issuer,
        audiences=list(auth.audiences),
        local_jwks={"inline_string": keys or _NO_KEYS},
        forward=True,
        claim_to_headers=[{"header_name": name, "claim_name": claim} for name, claim in sorted(auth.claims.items())],
    )
    rule = {"match": {"prefix": ""}, "requires": {"provider_name": "route"}}
    yield syntax.script("bearer", _NORMALIZE_BEARER)
    yield http_filter("jwt_authn.v3.JwtAuthentication", providers={"route": provider}, rules=[rule])
