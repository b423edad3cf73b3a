"""Translates one rule of a Gateway API HTTPRoute into a route's matches and keys. Pure.

`Keys` are a route's settings, as in a Compose file. A `Source` is an input value with its location. Keys that are never
read are reported as errors, so some values are read only to validate them.
"""

from __future__ import annotations

from collections.abc import Callable

from cli.compose.routes.arranging import Keys
from cli.compose.routes.source import Source, node_of
from proto.http_pb2 import Route
from spec.kinds import Duration, Integer

_PATHS = {"PathPrefix": "path", "Exact": "exact_path", "RegularExpression": "path_pattern"}
_NUMBER = Integer(0, (1 << 31) - 1)
_ALL_METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"]


def match_of(source: Source) -> Route:
    match = Route(methods=[source["method"].text()] if source["method"] else [])
    if not (path := source["path"]["value"].text("/")):
        raise source["path"]["value"].refusal("is empty")
    setattr(match, _PATHS[source["path"]["type"].choice(*_PATHS)], path)
    for condition in (*source["headers"].elements(), *source["queryParams"].elements()):
        condition["type"].choice("Exact")
    match.headers.update(_pairs(source["headers"], str.lower))
    match.query.update(_pairs(source["queryParams"], str))
    return match


def keys_of(rule: Source, namespace: str) -> Keys:
    keys = _filters(rule, namespace, *_FILTERS, "RequestMirror") | _timeouts_and_retries(rule)
    backends = [
        _service(backend, namespace)
        | {"weight": backend["weight"].parsed(_NUMBER, "1")}
        | _filters(backend, namespace, "RequestHeaderModifier")
        for backend in rule["backendRefs"].elements()
    ]
    if any(backend["weight"] for backend in backends):
        places = (backend.node.place for backend in rule["backendRefs"].elements())
        return keys | {"backends": list(map(node_of, backends, places))}
    return keys if "redirect" in keys else keys | {"respond": 500}


def local_name(reference: Source, kind: str, namespace: str) -> str:
    """Returns the name of a referenced Service or Secret, which maps to the app's service or secret of that name."""
    reference["kind"].choice(kind)
    reference["group"].choice("", "core")
    if reference["namespace"].text(namespace) != namespace:
        raise reference["namespace"].refusal(f"is another namespace; a route can only use a {kind.lower()} of its app")
    return reference["name"].text()


def _service(reference: Source, namespace: str) -> Keys:
    return {"service": local_name(reference, "Service", namespace), "port": reference["port"].raw_node()}


def _pairs(source: Source, normalize: Callable[[str], str]) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for entry in source.elements():
        if (name := normalize(entry["name"].text())) in pairs:
            entry.warn(f"has no effect: the first entry for {name} counts")
        pairs.setdefault(name, entry["value"].text())
    return pairs


def _filters(owner: Source, namespace: str, *allowed_types: str) -> Keys:
    keys: Keys = {}
    for entry in owner["filters"].elements():
        entry["type"].text()
        if (kind := entry["type"].choice(*allowed_types)) == "RequestMirror":
            keys.setdefault("mirrors", []).extend(_mirrors(entry["requestMirror"], namespace))
            continue
        field, key, translate = _FILTERS[kind]
        if key in keys or not entry[field]:
            raise entry.refusal(f"is the second {kind}" if key in keys else f"needs {field}")
        keys[key] = node_of(translate(entry[field]), entry.node.place)
    return keys


def _mirrors(source: Source, namespace: str) -> list[Keys]:
    service = _service(source["backendRef"], namespace)
    fraction = source["fraction"]
    percent = source["percent"].parsed(Integer(0, 100), "100")
    if fraction and source["percent"]:
        raise fraction.refusal("cannot be combined with percent")
    if fraction:
        denominator = fraction["denominator"].parsed(Integer(1, 1 << 31), "100")
        percent = 100 * fraction["numerator"].parsed(Integer(0, denominator)) / denominator
    return [service | {"share": f"{max(percent, 0.0001):.4f}%"}] if percent else []


def _header_changes(source: Source) -> Keys:
    return {"remove": source["remove"].raw_node(), **{verb: _pairs(source[verb], str.lower) for verb in ("set", "add")}}


def _url(source: Source) -> Keys:
    keys: Keys = {"host": source["hostname"].raw_node()}
    if path := source["path"]:
        full = path["type"].choice("ReplaceFullPath", "ReplacePrefixMatch") == "ReplaceFullPath"
        keys["path" if full else "prefix"] = path["replaceFullPath" if full else "replacePrefixMatch"].text() or "/"
    return keys


def _redirect(source: Source) -> Keys:
    return _url(source) | {
        "status": source["statusCode"].raw_node(),
        **{key: source[key].raw_node() for key in ("scheme", "port")},
    }


def _cors(source: Source) -> Keys:
    methods = [method.text() for method in source["allowMethods"].elements()]
    return {
        "origins": source["allowOrigins"].raw_node(),
        "methods": _ALL_METHODS if "*" in methods else methods,
        "headers": source["allowHeaders"].raw_node(),
        "expose": source["exposeHeaders"].raw_node(),
        "credentials": source["allowCredentials"].raw_node(),
        "max_age": f"{source['maxAge'].parsed(_NUMBER, '5')}s",
    }


def _timeouts_and_retries(rule: Source) -> Keys:
    total_ms, try_ms = (rule["timeouts"][key].parsed(Duration(), "0") for key in ("request", "backendRequest"))
    if 0 < total_ms < try_ms:
        raise rule["timeouts"]["backendRequest"].refusal("is longer than request")
    total_timeout, try_timeout = (f"{limit_ms}ms" if limit_ms else None for limit_ms in (total_ms, try_ms))
    if not (retry := rule["retry"]):
        return {"timeout": try_timeout or total_timeout}
    names = {"attempts": "attempts", "statuses": "codes", "back_off": "backoff"}
    return {
        "timeout": total_timeout,
        "retries": {"timeout": try_timeout, **{key: retry[names[key]].raw_node() for key in names}},
    }


_FILTERS: dict[str, tuple[str, str, Callable[[Source], Keys]]] = {
    "RequestHeaderModifier": ("requestHeaderModifier", "request_headers", _header_changes),
    "ResponseHeaderModifier": ("responseHeaderModifier", "response_headers", _header_changes),
    "RequestRedirect": ("requestRedirect", "redirect", _redirect),
    "URLRewrite": ("urlRewrite", "rewrite", _url),
    "CORS": ("cors", "cors", _cors),
}
