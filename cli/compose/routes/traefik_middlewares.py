"""Traefik's middlewares as keys of a route. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable

from cli.compose.routes.arranging import Keys
from cli.compose.routes.source import NO_EQUIVALENT, Labels, listed
from proto.http_pb2 import Route
from spec.http.fields import PORT
from spec.kinds import Integer

_NUMBER = Integer(0, 1 << 53)
_SWITCHED_HEADERS = {
    "framedeny": ("x-frame-options", "DENY"),
    "contenttypenosniff": ("x-content-type-options", "nosniff"),
    "browserxssfilter": ("x-xss-protection", "1; mode=block"),
}
_VALUED_HEADERS = {
    "customframeoptionsvalue": "x-frame-options",
    "contentsecuritypolicy": "content-security-policy",
    "referrerpolicy": "referrer-policy",
    "permissionspolicy": "permissions-policy",
}
_CORS_LISTS = {
    "origins": "alloworiginlist",
    "methods": "allowmethods",
    "headers": "allowheaders",
    "expose": "exposeheaders",
}


def keys_of(name: str, kind: str, options: Labels, match: Route) -> Keys:
    """Raises Refused."""
    if kind not in _KINDS:
        why = "needs its users in a secret (auth.basic)" if kind == "basicauth" else NO_EQUIVALENT
        raise options.at.refusal(f"{why}; write what replaces it in from_labels.middlewares.{name}")
    return _KINDS[kind](options, match)


def _redirect_scheme(options: Labels, match: Route) -> Keys:
    port = options.take("port")
    to = {"scheme": options.need("scheme").word("https"), "port": port.parsed(PORT) if port else None}
    return {"redirect": {**to, "status": 308 if options.take("permanent").flag() else 307}}


def _strip_prefix(options: Labels, match: Route) -> Keys:
    label, path = options.need("prefixes"), match.exact_path or match.path
    prefix = next((each for each in listed(label) if path.startswith(each) or each.startswith(path)), None)
    if prefix is None:
        return {}
    if not path or not f"{path}/".startswith(f"{prefix.rstrip('/')}/"):
        raise label.refusal(f"needs a router with Path or PathPrefix at or below {prefix}")
    rewrite = {"path" if match.exact_path else "prefix": path[len(prefix.rstrip("/")) :] or "/"}
    return {"rewrite": rewrite, "request_headers": {"set": {"x-forwarded-prefix": prefix}}}


def _add_prefix(options: Labels, match: Route) -> Keys:
    path = options.need("prefix").text().rstrip("/") + (match.exact_path or match.path or "/")
    return {"rewrite": {"path" if match.exact_path else "prefix": path}}


def _changes(headers: dict[str, str]) -> Keys | None:
    changes = {"set": {name: value for name, value in headers.items() if value}}
    return {**changes, "remove": [name for name, value in headers.items() if not value]} if headers else None


def _headers(options: Labels, match: Route) -> Keys:
    request, response = (
        {name: each.text("") for name, each in options.below(f"custom{side}headers").left.items()}
        for side in ("request", "response")
    )
    response.update(pair for key, pair in _SWITCHED_HEADERS.items() if options.take(key).flag())
    response.update((name, value) for key, name in _VALUED_HEADERS.items() if (value := options.take(key).text("")))
    if seconds := options.take("stsseconds").parsed(_NUMBER, "0"):
        more = [each for each in ("includeSubDomains", "preload") if options.take(f"sts{each.lower()}").flag()]
        response["strict-transport-security"] = "; ".join([f"max-age={seconds}", *more])
        options.take("forcestsheader").flag()  # it is always sent; browsers heed it over HTTPS only
    cors: Keys = {key: listed(options.take(f"accesscontrol{name}")) for key, name in _CORS_LISTS.items()}
    cors["credentials"] = options.take("accesscontrolallowcredentials").flag()
    if age := options.take("accesscontrolmaxage").parsed(_NUMBER, "0"):
        cors["max_age"] = f"{age}s"
    changes = {"request_headers": _changes(request), "response_headers": _changes(response)}
    if options.take("addvaryheader").flag():
        changes["response_headers"] = {**(changes["response_headers"] or {}), "add": {"vary": "Origin"}}
    return {**changes, "cors": cors if any(cors.values()) else None}


def _allow_list(options: Labels, match: Route) -> Keys:
    if not (ranges := listed(options.take("sourcerange"))):
        raise options.at.refusal("needs addresses in sourcerange")
    return {"allow_from": ranges}


def _rate_limit(options: Labels, match: Route) -> Keys:
    average, burst = options.need("average").parsed(_NUMBER), options.take("burst").parsed(_NUMBER, "1")
    period, header = options.take("period").text("1s"), options.take("sourcecriterion.requestheadername").text("")
    if burst < average:
        options.at.warn(f"has a burst of {average} in Fairway, not {burst}")
    limit = {"requests": average, "burst": max(burst, average), "per": f"{period}s" if period.isdigit() else period}
    return {"rate_limit": {**limit, "by": f"header:{header}" if header else "client"}} if average else {}


def _forward_auth(options: Labels, match: Route) -> Keys:
    address = options.need("address")
    if not (url := re.fullmatch(r"http://([\w-]+)(?::(\d+))?(/[^?#]*)?", address.text())):
        raise address.refusal("must be http://SERVICE[:PORT][/PATH], with a service of the app and no query")
    if (trust := options.take("trustforwardheader")).flag():
        trust.warn("has no effect: the proxy sets the X-Forwarded headers itself")
    headers = listed(options.take("authresponseheaders"))
    return {"auth": {"external": {"service": url[1], "port": url[2] or 80, "path": url[3] or "/", "headers": headers}}}


_KINDS: dict[str, Callable[[Labels, Route], Keys]] = {
    "addprefix": _add_prefix,
    "buffering": lambda options, _: {"max_body_size": options.take("maxrequestbodybytes").parsed(_NUMBER, "0") or None},
    "compress": lambda options, _: {"compress": options.take("").flag("true")},
    "forwardauth": _forward_auth,
    "headers": _headers,
    "ipallowlist": _allow_list,
    "ipwhitelist": _allow_list,
    "ratelimit": _rate_limit,
    "redirectscheme": _redirect_scheme,
    "replacepath": lambda options, _: {"rewrite": {"path": options.need("path").text()}},
    "stripprefix": _strip_prefix,
}
