"""Translates one rule of a Gateway API HTTPRoute into a route's matches and keys. Pure."""

from __future__ import annotations

from collections.abc import Callable

from cli.compose.routes.arranging import Keys
from cli.compose.routes.source import Source, node_of
from proto.http_pb2 import Route
from spec.kinds import Duration, Integer

_PATHS = {"PathPrefix": "path", "Exact": "exact_path", "RegularExpression": "path_pattern"}
_NUMBER = Integer(0, (1 << 31) - 1)
_ALL_METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"]


def match_of(given: Source) -> Route:
    match = Route(methods=[given["method"].text()] if given["method"] else [])
    if not (path := given["path"]["value"].text("/")):
        raise given["path"]["value"].refusal("is empty")
    setattr(match, _PATHS[given["path"]["type"].word(*_PATHS)], path)
    for condition in (*given["headers"].elements(), *given["queryParams"].elements()):
        condition["type"].word("Exact")
    match.headers.update(_pairs(given["headers"], str.lower))
    match.query.update(_pairs(given["queryParams"], str))
    return match


def keys_of(rule: Source, namespace: str) -> Keys:
    keys = _filters(rule, namespace, *_FILTERS, "RequestMirror") | _times(rule)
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
    reference["kind"].word(kind)
    reference["group"].word("", "core")
    if reference["namespace"].text(namespace) != namespace:
        raise reference["namespace"].refusal(f"is another namespace; a route can only use a {kind.lower()} of its app")
    return reference["name"].text()


def _service(reference: Source, namespace: str) -> Keys:
    return {"service": local_name(reference, "Service", namespace), "port": reference["port"].whole()}


def _pairs(given: Source, spelling: Callable[[str], str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for entry in given.elements():
        if (name := spelling(entry["name"].text())) in found:
            entry.warn(f"has no effect: the first entry for {name} counts")
        found.setdefault(name, entry["value"].text())
    return found


def _filters(owner: Source, namespace: str, *known: str) -> Keys:
    keys: Keys = {}
    for entry in owner["filters"].elements():
        entry["type"].text()
        if (kind := entry["type"].word(*known)) == "RequestMirror":
            keys.setdefault("mirrors", []).extend(_mirrors(entry["requestMirror"], namespace))
            continue
        field, key, translate = _FILTERS[kind]
        if key in keys or not entry[field]:
            raise entry.refusal(f"is the second {kind}" if key in keys else f"needs {field}")
        keys[key] = node_of(translate(entry[field]), entry.node.place)
    return keys


def _mirrors(given: Source, namespace: str) -> list[Keys]:
    service = _service(given["backendRef"], namespace)
    fraction = given["fraction"]
    percent = given["percent"].parsed(Integer(0, 100), "100")
    if fraction and given["percent"]:
        raise fraction.refusal("cannot be combined with percent")
    if fraction:
        whole = fraction["denominator"].parsed(Integer(1, 1 << 31), "100")
        percent = 100 * fraction["numerator"].parsed(Integer(0, whole)) / whole
    return [service | {"share": f"{max(percent, 0.0001):.4f}%"}] if percent else []


def _changes(given: Source) -> Keys:
    return {"remove": given["remove"].whole(), **{verb: _pairs(given[verb], str.lower) for verb in ("set", "add")}}


def _url(given: Source) -> Keys:
    keys: Keys = {"host": given["hostname"].whole()}
    if path := given["path"]:
        full = path["type"].word("ReplaceFullPath", "ReplacePrefixMatch") == "ReplaceFullPath"
        keys["path" if full else "prefix"] = path["replaceFullPath" if full else "replacePrefixMatch"].text() or "/"
    return keys


def _redirect(given: Source) -> Keys:
    return _url(given) | {
        "status": given["statusCode"].whole(),
        **{key: given[key].whole() for key in ("scheme", "port")},
    }


def _cors(given: Source) -> Keys:
    methods = [method.text() for method in given["allowMethods"].elements()]
    return {
        "origins": given["allowOrigins"].whole(),
        "methods": _ALL_METHODS if "*" in methods else methods,
        "headers": given["allowHeaders"].whole(),
        "expose": given["exposeHeaders"].whole(),
        "credentials": given["allowCredentials"].whole(),
        "max_age": f"{given['maxAge'].parsed(_NUMBER, '5')}s",
    }


def _times(rule: Source) -> Keys:
    whole_ms, try_ms = (rule["timeouts"][key].parsed(Duration(), "0") for key in ("request", "backendRequest"))
    if 0 < whole_ms < try_ms:
        raise rule["timeouts"]["backendRequest"].refusal("is longer than request")
    whole, one_try = (f"{limit_ms}ms" if limit_ms else None for limit_ms in (whole_ms, try_ms))
    if not (retry := rule["retry"]):
        return {"timeout": one_try or whole}
    names = {"attempts": "attempts", "statuses": "codes", "back_off": "backoff"}
    return {"timeout": whole, "retries": {"timeout": one_try, **{key: retry[names[key]].whole() for key in names}}}


_FILTERS: dict[str, tuple[str, str, Callable[[Source], Keys]]] = {
    "RequestHeaderModifier": ("requestHeaderModifier", "request_headers", _changes),
    "ResponseHeaderModifier": ("responseHeaderModifier", "response_headers", _changes),
    "RequestRedirect": ("requestRedirect", "redirect", _redirect),
    "URLRewrite": ("urlRewrite", "rewrite", _url),
    "CORS": ("cors", "cors", _cors),
}
