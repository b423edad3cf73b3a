"""Builds Envoy's route filters that redirect and rewrite by regular expression. Pure.

RE2 replaces the matches in a copy of the URL and leaves the result in metadata. A short script then checks it, since
only the result shows whether a crafted request has redirected to another site, or rewritten the path out of its folder.
URLs contain no white space, so a replacement uses spaces and tabs to mark its parts for the script.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from net.proxy.syntax import Json, http_filter, with_headers
from proto import http_pb2 as http
from spec.http.patterns import destinations, pieces, sees_path_only

URL_BYTES_MAX = 7800  # of path and query; with the host name they must fit the 8 KiB of Envoy's metadata
_URL = "x-fairway-url"
_PATH = "x-fairway-path"
_RESULTS = "fairway.replaced"
_COMMON = f"""
local function results(request)
  request:headers():remove("{_URL}")
  request:headers():remove("{_PATH}")
  return request:streamInfo():dynamicMetadata():get("{_RESULTS}") or {{}}
end
local function refuse(request, status, why)
  request:respond({{[":status"] = status, ["content-type"] = "text/plain"}}, why .. "\\n")
end
local LONGEST = {URL_BYTES_MAX}
"""
_REDIRECT = r"""
local function ends(text, tail) return tail == "" or text:sub(-#tail) == tail end
local function allowed(to, authority, own)
  local host = authority:lower():gsub(":%d*$", "")
  own = own:lower():gsub(":%d*$", "")
  if host == own or (host ~= "" and host == to.name) then return true end
  if not host:find("^[%w_.-]+$") then return false end
  if to.domain ~= "" and ends("." .. host, "." .. to.domain) then return true end
  if host:sub(1, #to.before) ~= to.before or not ends(host, to.after) then return false end
  local labels = "." .. host:sub(#to.before + 1, #host - #to.after):gsub("^%.", "") .. "."
  if to.after == "" then return ends("." .. own .. ".", labels) end
  return ("." .. own .. "."):find(labels, 1, true) ~= nil
end
function envoy_on_request(request)
  local headers = request:headers()
  local own, path = headers:get(":authority"), headers:get(":path")
  local url = headers:get("x-forwarded-proto") .. "://" .. own .. path
  local found = results(request)
  for number, to in ipairs(RULES) do
    local result = found[tostring(number)]
    if not result or (#path > LONGEST and result:find(" ")) then
      return refuse(request, "414", "the URL is too long")
    end
    local location, marks = result:gsub(" ", "")
    if to.path_only and not to.absolute then location = "/" .. location:gsub("^[/\\%s]+", "") end
    if marks > 0 and location ~= url and location ~= path then
      local authority = location:match("^[Hh][Tt][Tt][Pp][Ss]?://([^/?#]*)") or location:match("^//([^/?#]*)")
      local is_path = not (location:find("^/?[\\%s]") or location:find("^[^/?#]*:"))
      if authority and not allowed(to, authority, own) or not authority and not is_path then
        return refuse(request, "400", "the redirect would lead to another site")
      end
      local status = headers:get(":method") == "GET" and to.get or to.other
      return request:respond({[":status"] = status, location = location}, "")
    end
  end
end
"""
_REWRITE = r"""
local function escaped(text) return (text:gsub("[&;=+#]", function(c) return ("%%%02X"):format(c:byte()) end)) end
function envoy_on_request(request)
  local old, query = request:headers():get(":path"):match("^([^?]*)(.*)$")
  local result = results(request)["1"]
  if not result or #old > LONGEST then return refuse(request, "414", "the path is too long") end
  if not result:find(" ") then return end
  local added = {}
  local path = result:gsub(" ([^ ]*) ", function(part)
    if part ~= "" then added[#added + 1] = part:gsub("\t([^\t]*)\t", escaped) end
    return ""
  end)
  if path:sub(1, 1) ~= "/" then path = "/" .. path end
  local read = path:lower():gsub("%%2e", "."):gsub("%%2f", "/"):gsub("%%5c", "/"):gsub("[\\;]", "/")
  if old:find("%s") or (read .. "/"):find("/../", 1, true) then
    return refuse(request, "400", "the path would leave its folder")
  end
  if #added > 0 then query = "?" .. table.concat(added, "&") .. (#query > 1 and "&" .. query:sub(2) or "") end
  request:headers():replace(":path", path .. query)
end
"""


def redirect_filters(rules: Sequence[http.UrlPattern]) -> Iterator[Json]:
    if not rules:
        return
    path = f"%REQ(:path):{URL_BYTES_MAX}%"
    yield with_headers({_URL: f"%REQ(x-forwarded-proto):5%://%REQ(:authority):280%{path}", _PATH: path})
    yield _replacement_filter(
        [
            (_PATH if sees_path_only(rule.pattern) else _URL, rule.pattern, _text(rule.pattern, rule.replacement) + " ")
            for rule in rules
        ]
    )
    yield _script(f"local RULES = {{{', '.join(map(_table, rules))}}}{_REDIRECT}")


def rewrite_filters(change: http.UrlChange) -> Iterator[Json]:
    """Yields the rewrite filters. They must come last, so that no filter reroutes by the new path."""
    if not change.pattern:
        return
    path, _, query = change.replacement.partition("?")
    marked_replacement = _text(change.pattern, path) + " " + _text(change.pattern, query, delimiter="\t") + " "
    yield with_headers({_PATH: f"%PATH(NQ:PATH):{URL_BYTES_MAX}%"})
    yield _replacement_filter([(_PATH, change.pattern, marked_replacement)])
    yield _script(_REWRITE)


def _text(pattern: str, replacement: str, delimiter: str = "") -> str:
    """Returns the replacement in RE2's syntax, with `delimiter` on both sides of each group reference."""
    parts = pieces(pattern, replacement)
    return "".join(piece if isinstance(piece, str) else f"{delimiter}\\{piece}{delimiter}" for piece in parts)


def _replacement_filter(steps: Sequence[tuple[str, str, str]]) -> Json:
    rules = [
        {
            "header": header,
            "on_header_present": {
                "metadata_namespace": _RESULTS,
                "key": str(number),
                "regex_value_rewrite": {"pattern": {"regex": pattern}, "substitution": substitution},
            },
        }
        for number, (header, pattern, substitution) in enumerate(steps, start=1)
    ]
    return http_filter("header_to_metadata.v3.Config", request_rules=rules)


def _table(rule: http.UrlPattern) -> str:
    """Returns a Lua table with the rule's statuses and the hosts that it may redirect to (`destinations`).

    JSON strings of printable ASCII are valid Lua.
    """
    get_status, other_status = ("301", "308") if rule.permanent else ("302", "307")
    fields = vars(destinations(rule)) | {
        "get": get_status,
        "other": other_status,
        "path_only": sees_path_only(rule.pattern),
    }
    return "{" + ", ".join(f"{key} = {json.dumps(value)}" for key, value in fields.items() if key != "group") + "}"


def _script(text: str) -> Json:
    return http_filter("lua.v3.Lua", default_source_code={"inline_string": _COMMON + text}, clear_route_cache=False)
