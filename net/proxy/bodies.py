"""Builds the Envoy filters that limit the size of request bodies and serve custom error pages. Pure."""

from __future__ import annotations

from net.proxy import syntax
from net.proxy.builder import ConfigBuilder
from net.proxy.syntax import Json, http_filter, typed
from proto import http_pb2 as http
from spec.http.files import text_in

HTML = "text/html; charset=utf-8"
# Body limits are applied by this filter of the listener, since a route's own filter chain cannot choose by headers.
LIMITER: Json = http_filter("composite.v3.Composite") | {"disabled": True}
_BODY_HEADERS = (
    *("content-encoding", "content-language", "content-disposition", "content-location", "content-security-policy"),
    *("content-md5", "content-digest", "repr-digest", "digest", "etag", "last-modified", "trailer"),
)
# This is a script because Envoy's own filter for error pages drops all response headers.
_ERROR_PAGES = """
function envoy_on_request(handle)
  if handle:headers():get(":method") == "HEAD" then
    handle:streamInfo():dynamicMetadata():set("fairway.page", "head", true)
  end
end

function envoy_on_response(handle)
  local headers, context = handle:headers(), handle:filterContext()
  local name = context:get(headers:get(":status"))
  if not name then return end
  local page = context:get(name)
  for _, each in ipairs(context:get("remove")) do headers:remove(each) end
  headers:replace("content-type", context:get("type"))
  if headers:get("content-length") then headers:replace("content-length", tostring(#page)) end
  if handle:streamInfo():dynamicMetadata():get("fairway.page") then return end
  for chunk in handle:bodyChunks() do
    chunk:setBytes(page)
    page = ""
  end
  -- Envoy crashes where a body is added after trailers.
  if page ~= "" and not handle:trailers() then handle:body(true):setBytes(page) end
end
"""
# A gRPC message is a flag, four bytes of length, and its content. Lua cannot abort a request that has begun, and a
# server may mistake a truncated message for the end of the stream. So the server gets an unreadable message instead,
# and nothing more.
_MESSAGE_LIMIT = r"""
function envoy_on_request(handle)
  local limit, held, left, over = handle:filterContext():get("bytes"), "", 0, false
  for chunk in handle:bodyChunks() do
    local function before(stop) return stop > 0 and chunk:getBytes(0, stop) or "" end
    if over then
      chunk:setBytes("")
    elseif held ~= "" then
      chunk:setBytes(held .. before(chunk:length()))
    end
    local size, at = chunk:length(), left
    while at + 5 <= size and not over do
      local a, b, c, d = chunk:getBytes(at + 1, 4):byte(1, 4)
      local length = ((a * 256 + b) * 256 + c) * 256 + d
      over = length > limit
      if over then
        chunk:setBytes(before(at) .. "\1\0\0\0\1\255")
        handle:streamInfo():dynamicMetadata():set("fairway.message", "over", true)
      end
      at = at + 5 + length
    end
    held, left = "", math.max(at - size, 0)
    if at < size and not over then
      held = chunk:getBytes(at, size - at)
      chunk:setBytes(before(at))
    end
  end
end

function envoy_on_response(handle)
  local last = handle:headers():get("grpc-status") and handle:headers() or handle:trailers()
  if last and handle:streamInfo():dynamicMetadata():get("fairway.message") then
    last:replace("grpc-status", "8")
    last:replace("grpc-message", "a message is larger than max_body_size")
  end
end
"""


def error_pages(builder: ConfigBuilder, route: http.Route) -> Json:
    configured_headers = {name.lower() for name in (*route.response_headers.set, *route.response_headers.add)}
    context: Json = {"type": HTML, "remove": [name for name in _BODY_HEADERS if name not in configured_headers]}
    for number, page in reversed(list(enumerate(route.error_pages))):
        context[f"page {number}"] = text_in(*builder.files(page.page))
        context |= dict.fromkeys(map(str, page.statuses), f"page {number}")
    return syntax.script("error pages", _ERROR_PAGES, context)


def body_limit(size_bytes: int, to_grpc: bool) -> Json:
    """Returns the route's configuration of LIMITER.

    Data after an upgrade is not a body and has no limit. A gRPC stream may never end, so its limit is per message.
    """
    cases = [
        (
            {"not_matcher": _header("upgrade", ".+")},
            http_filter("body_size_limit.v3.BodySizeLimit", max_request_bytes=size_bytes),
        )
    ]
    if to_grpc:
        message_limit = syntax.script("messages", _MESSAGE_LIMIT, {"bytes": size_bytes})
        cases.insert(0, (_header("content-type", r"application/grpc([+;].*)?"), message_limit))
    matchers = [
        {"predicate": case, "on_match": {"action": _execute_action(limit_filter)}} for case, limit_filter in cases
    ]
    matcher = {"matcher_list": {"matchers": matchers}}
    return {LIMITER["name"]: typed("extensions.filters.http.composite.v3.CompositePerRoute", matcher=matcher)}


def _header(name: str, regex: str) -> Json:
    source = {"name": name, "typed_config": typed("type.matcher.v3.HttpRequestHeaderMatchInput", header_name=name)}
    return {"single_predicate": {"input": source, "value_match": {"safe_regex": {"google_re2": {}, "regex": regex}}}}


def _execute_action(filter_config: Json) -> Json:
    return http_filter("composite.v3.ExecuteFilterAction", typed_config=filter_config)
