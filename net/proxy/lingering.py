"""Delays Envoy's error responses, so that an HTTP/1 client can finish its upload before the connection closes. Pure.

Closing resets the connection, and a client that reads only after it has written would never see the status. Envoy
discards the body while a response is held back. Lua has no timer, so the script calls a listener that delays its reply.

A caller's Envoy loses a response even if it comes just before the reset, since it writes before it reads and gives up
at a failed write. So the callee's Envoy sends the response at once, and holds back only its end.

Meanwhile the caller's Envoy must pass on the megabytes that are in its client's socket, and no script can see when it
is done. So the callee pauses in many steps, each of which takes turns of the event loop: short of CPU, it waits longer.
"""

from __future__ import annotations

from collections.abc import Iterator

from net.proxy import syntax
from net.proxy.builder import ConfigBuilder
from net.proxy.messages import LENGTH_DIGITS_MAX, STREAMED
from net.proxy.syntax import Json, extension, http_filter, share, typed
from proto.http_pb2 import Route

PAUSE = "pause"
SOCKET = "sockets/pause"
PAUSE_MS = 500
_CALLEE_STEPS = 50  # each costs CPU, so the ingress, which anybody can call, takes only one
SMALL_BYTES_MAX = 16 << 10  # a client has finished writing such a body before the response arrives
# Matches the requests whose body may be larger, so that the others skip the script.
MAY_HAVE_LARGE_BODY = {"name": syntax.BODY, "string_match": syntax.pattern(rf"{STREAMED}(\d{{{LENGTH_DIGITS_MAX}}})?")}
_REFUSING_FIELDS = ("basic_auth", "jwt_auth", "external_auth", "rate_limit")  # a client can retry after these refusals
_SHARED = f"""
local function is_early_refusal(handle)
  return tonumber(handle:headers():get(":status")) >= 300
    and (handle:streamInfo():dynamicMetadata():get("fairway.upload") or {{}}).open
end

local function pause(handle, steps)
  local request = {{[":method"] = "GET", [":path"] = "/", [":authority"] = "pause"}}
  request["x-envoy-fault-delay-request"] = tostring({PAUSE_MS} / steps)
  for _ = 1, steps do handle:httpCall("{PAUSE}", request, "", {2 * PAUSE_MS}) end
end
"""
_WATCH_UPLOAD = f"""
function envoy_on_request(handle)
  local headers, info = handle:headers(), handle:streamInfo()
  local small = (tonumber(headers:get("content-length") or "") or math.huge) <= {SMALL_BYTES_MAX}
  if small or headers:get("expect") or headers:get("upgrade") or not info:protocol():find("/1") then return end
  info:dynamicMetadata():set("fairway.upload", "open", true)
  for _ in handle:bodyChunks() do end
  handle:streamInfo():dynamicMetadata():set("fairway.upload", "open", false)
end
"""
_DELAY = """
function envoy_on_response(handle)
  if is_early_refusal(handle) then pause(handle, 1) end
end
"""
# Without a length, the caller's proxy waits for the end, and takes its client's upload meanwhile. Asking for an empty
# body parts the end from the headers, but only for the next filter.
_DROP_LENGTH = """
function envoy_on_response(handle)
  if not is_early_refusal(handle) then return end
  if handle:headers():get("content-length") == "0" then handle:body(true) end
  handle:headers():remove("content-length")
end
"""
_HOLD_END = f"""
function envoy_on_response(handle)
  if not is_early_refusal(handle) then return end
  for _ in handle:bodyChunks() do end
  pause(handle, {_CALLEE_STEPS})
end
"""


def delay_filters(builder: ConfigBuilder, route: Route, may_refuse: bool) -> Iterator[Json]:
    """Yields the filter that delays refusals, if the route needs it. It must come first.

    `may_refuse` says that a filter refuses requests for a reason that is not among the route's keys.
    """
    if may_refuse or route.body_bytes_max or any(field.name in _REFUSING_FIELDS for field, _ in route.ListFields()):
        yield _pausing(builder, _WATCH_UPLOAD + _DELAY)


def callee_delay_filters(builder: ConfigBuilder) -> list[Json]:
    """Returns the filters that hold back the end of a refusal to another proxy. Responses pass them in reverse."""
    return [_pausing(builder, _WATCH_UPLOAD + _HOLD_END), _pausing(builder, _DROP_LENGTH)]


def _pausing(builder: ConfigBuilder, script: str) -> Json:
    builder.clusters[PAUSE] = syntax.own_cluster(PAUSE, builder.settings.folder / SOCKET)
    return syntax.script(PAUSE, _SHARED + script)


def pause_listeners(builder: ConfigBuilder) -> list[Json]:
    """Returns the delaying listener if any route uses it. Call this after all routes are planned."""
    delay_filter = http_filter("fault.v3.HTTPFault", delay={"header_delay": {}, "percentage": share(0)})
    manager = extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=PAUSE,
        route_config={},
        http_filters=[delay_filter, http_filter("router.v3.Router")],
    )
    address = syntax.pipe(builder.settings.folder / SOCKET)
    new_listener = typed(
        "config.listener.v3.Listener", name=PAUSE, address=address, filter_chains=[{"filters": [manager]}]
    )
    return [new_listener] if PAUSE in builder.clusters else []
