"""Translates Traefik middlewares into route keys. Pure.

Route keys are a route's settings, as in a Compose file. An option that is never taken from its `Labels` is reported as
an error, so some are taken only to accept them. `take` consumes an optional label, and `need` a required one.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from cli.compose.routes.arranging import Keys, route_name
from cli.compose.routes.source import NO_EQUIVALENT, Labels, Source, split_list
from cli.compose.tree import Node
from proto.http_pb2 import Route
from spec.http.fields import PORT
from spec.http.patterns import sees_path_only
from spec.kinds import Integer

_NUMBER = Integer(0, 1 << 53)
_FLAG_HEADERS = {
    "framedeny": ("x-frame-options", "DENY"),
    "contenttypenosniff": ("x-content-type-options", "nosniff"),
    "browserxssfilter": ("x-xss-protection", "1; mode=block"),
}
_VALUED_HEADERS = {
    "customframeoptionsvalue": "x-frame-options",
    "contentsecuritypolicy": "content-security-policy",
    "contentsecuritypolicyreportonly": "content-security-policy-report-only",
    "custombrowserxssvalue": "x-xss-protection",
    "featurepolicy": "feature-policy",
    "referrerpolicy": "referrer-policy",
    "permissionspolicy": "permissions-policy",
}
_CORS_LISTS = {
    "origins": "alloworiginlist",
    "methods": "allowmethods",
    "headers": "allowheaders",
    "expose": "exposeheaders",
}


_WITHOUT_EFFECT = {
    "basicauth": {"realm": "the realm cannot be chosen"},
    "buffering": {
        "mem(request|response)bodybytes|maxresponsebodybytes": "bodies are streamed",
        "retryexpression": "the proxy repeats requests that reached no task",
    },
    "compress": {
        "(ex|in)cludedcontenttypes|minresponsebodybytes|encodings|defaultencoding": "the proxy compresses text with "
        "Brotli or gzip, except event streams"
    },
    "contenttype": {"|autodetect": "the proxy never guesses the type of a response"},
    "forwardauth": {
        "addauthcookiestoresponse": "all cookies of its answer go to the client",
        "authrequestheaders": "the service gets all headers of the request",
        "maxresponsebodysize": "the proxy has its own limit",
    },
    "headers": {
        "sslproxyheaders|hostsproxyheaders": "proxy.trusted_proxies in fairwayd.toml says whose headers count",
        "sslforcehost": "requests over HTTPS keep their host name",
    },
    "retry": {"attempts|initialinterval": "the proxy repeats a request that reached no task twice"},
}


@dataclass
class Context:
    """Holds the state shared by one router's middlewares."""

    match: Route  # with the path as rewritten by the preceding middlewares
    secure: bool  # whether the router serves HTTPS
    secrets: dict[str, Node]
    rewrite: Keys | None = None
    name: str = ""  # the middleware being translated

    def rewritten(self, key: str, path: str) -> Keys:
        """Records a path rewrite. It replaces any earlier rewrite, whose effect `path` already includes."""
        self.match = Route(path=path) if key == "prefix" else Route(exact_path=path)
        if self.rewrite is None:
            self.rewrite = {key: path}
            return {"rewrite": self.rewrite}
        self.rewrite.clear()
        self.rewrite[key] = path
        return {}


def keys_of(name: str, kind: str, options: Labels, context: Context) -> Keys:
    """Returns the route keys for one middleware. Raises Refused."""
    if kind not in _KINDS:
        raise options.at.refusal(f"{NO_EQUIVALENT}; write what replaces it in from_labels.middlewares.{name}")
    options.discard_with_warning(_WITHOUT_EFFECT.get(kind, {}))
    context.name = name
    return _KINDS[kind](options, context)


def _redirect_scheme(options: Labels, context: Context) -> Keys:
    port = options.take("port")
    redirect = {"scheme": options.need("scheme").choice("https"), "port": port.parsed(PORT) if port else None}
    status = 308 if options.take("permanent").flag() else 307
    return {} if context.secure else {"redirect": {**redirect, "status": status}}


def _regex_replacement(options: Labels) -> tuple[Source, Keys]:
    regex = options.need("regex")
    replacement = options.take("replacement")
    texts = {"pattern": regex, "replacement": replacement}
    return regex, {key: Node(label.text(""), label.node.place) for key, label in texts.items()}


def _redirect_regex(options: Labels, context: Context) -> Keys:
    (regex, rule) = _regex_replacement(options)
    permanent = options.take("permanent").flag()
    if sees_path_only(regex.text()):
        regex.warn("has no effect, as in Traefik, which matches it against the whole URL")
        return {}
    return {"redirects": [{**rule, "permanent": permanent}]}


def _replace_path_regex(options: Labels, context: Context) -> Keys:
    regex, rule = _regex_replacement(options)
    if "?" in rule["replacement"].value:
        regex.warn("has a replacement with ?, which begins a query in Fairway; Traefik sends %3F")
    return {"rewrite": rule}


def _strip_prefix(options: Labels, context: Context) -> Keys:
    match = context.match
    label = options.need("prefixes")
    options.take("forceslash").flag()  # a request cannot have an empty path
    path = match.exact_path or match.path
    prefix = next((prefix for prefix in split_list(label) if path.startswith(prefix) or prefix.startswith(path)), None)
    if prefix is None:
        return {}
    if not path or not f"{path}/".startswith(f"{prefix.rstrip('/')}/"):
        return _strip_prefix_keys(label, [re.escape(prefix) for prefix in split_list(label)])
    rewrite = context.rewritten("path" if match.exact_path else "prefix", path[len(prefix.rstrip("/")) :] or "/")
    return {**rewrite, "request_headers": {"set": {"x-forwarded-prefix": prefix}}}


def _strip_prefix_regex(options: Labels, context: Context) -> Keys:
    label = options.need("regex")
    return _strip_prefix_keys(label, split_list(label))


def _strip_prefix_keys(label: Source, patterns: list[str]) -> Keys:
    label.warn("is removed from the path, but the service gets no X-Forwarded-Prefix")
    return {"rewrite": {"pattern": f"^(?:{'|'.join(patterns)})"}}


def _add_prefix(options: Labels, context: Context) -> Keys:
    match = context.match
    path = options.need("prefix").text().rstrip("/") + (match.exact_path or match.path or "/")
    return context.rewritten("path" if match.exact_path else "prefix", path)


def _basic_auth(options: Labels, context: Context) -> Keys:
    if file := options.take("usersfile"):
        override_key = f"from_labels.middlewares.{context.name}"
        raise file.refusal(f"needs its users in a secret; write {override_key}: {{auth: {{basic: SECRET}}}}")
    users = options.need("users")
    if not all(re.fullmatch(r"[^:]+:(?:\$\$?(?:2[abxy]?|apr1|1)\$|\{SHA\}).+", user) for user in split_list(users)):
        raise users.refusal("must be USER:HASH, as htpasswd prints it; write each $ of a hash as $$")
    if (field := options.take("headerfield")).text("X-Forwarded-User").lower() != "x-forwarded-user":
        raise field.refusal("must be X-Forwarded-User, the header in which the proxy names the user")
    name = f"traefik-{route_name(context.name)}"
    content = Node("".join(f"{user}\n" for user in split_list(users)), users.node.place)
    if context.secrets.setdefault(name, content).value != content.value:
        raise users.refusal(f"needs the secret {name}, as another middleware does; rename one of them")
    changes = {"remove": ["authorization"]} if options.take("removeheader").flag() else None
    return {"auth": {"basic": name}, "request_headers": changes}


def _header_changes(headers: dict[str, str]) -> Keys | None:
    changes = {"set": {name: value for name, value in headers.items() if value}}
    return {**changes, "remove": [name for name, value in headers.items() if not value]} if headers else None


def _headers(options: Labels, context: Context) -> Keys:
    request, response = (
        {name: label.text("") for name, label in options.below(f"custom{side}headers").unread.items()}
        for side in ("request", "response")
    )
    response.update(pair for key, pair in _FLAG_HEADERS.items() if options.take(key).flag())
    response.update((name, value) for key, name in _VALUED_HEADERS.items() if (value := options.take(key).text("")))
    hsts_flags = [flag for flag in ("includeSubDomains", "preload") if options.take(f"sts{flag.lower()}").flag()]
    options.take("forcestsheader").flag()  # the header is always sent; browsers honour it only over HTTPS
    if seconds := options.take("stsseconds").parsed(_NUMBER, "0"):
        response["strict-transport-security"] = "; ".join([f"max-age={seconds}", *hsts_flags])
    options.take("isdevelopment").choice("false")
    host = request.pop("host", "")
    cors: Keys = {key: split_list(options.take(f"accesscontrol{name}")) for key, name in _CORS_LISTS.items()}
    cors["origins"] += split_list(options.take("accesscontrolalloworigin"))  # its name until Traefik 2.5
    cors["credentials"] = options.take("accesscontrolallowcredentials").flag()
    if age := options.take("accesscontrolmaxage").parsed(_NUMBER, "0"):
        cors["max_age"] = f"{age}s"
    changes = {"request_headers": _header_changes(request), "response_headers": _header_changes(response)}
    if options.take("addvaryheader").flag():
        changes["response_headers"] = {**(changes["response_headers"] or {}), "add": {"vary": "Origin"}}
    if any(cors.values()) and not cors["origins"]:
        options.at.warn("allows no origin, so its CORS options have no effect")
    keys = {**changes, "cors": cors if cors["origins"] else None, "rewrite": {"host": host} if host else None}
    return {key: value for key, value in keys.items() if value} | _ssl_redirect(options, context)


def _ssl_redirect(options: Labels, context: Context) -> Keys:
    """Translates the SSL redirect options of Traefik 2's headers middleware."""
    permanent = options.take("sslredirect").flag()
    temporary = options.take("ssltemporaryredirect").flag()
    redirect = {
        "scheme": "https",
        "host": options.take("sslhost").text("") or None,
        "status": 307 if temporary else 301,
    }
    return {"redirect": redirect} if (permanent or temporary) and not context.secure else {}


def _allow_list(options: Labels, context: Context) -> Keys:
    if not (ranges := split_list(options.take("sourcerange"))):
        raise options.at.refusal("needs addresses in sourcerange")
    return {"allow_from": ranges}


def _rate_limit(options: Labels, context: Context) -> Keys:
    average = options.need("average").parsed(_NUMBER)
    burst = options.take("burst").parsed(_NUMBER, "1")
    period = options.take("period").text("1s")
    header = options.take("sourcecriterion.requestheadername").text("")
    if burst < average:
        options.at.warn(f"has a burst of {average} in Fairway, not {burst}")
    limit = {"requests": average, "burst": max(burst, average), "per": f"{period}s" if period.isdigit() else period}
    return {"rate_limit": {**limit, "by": f"header:{header}" if header else "client"}} if average else {}


def _forward_auth(options: Labels, context: Context) -> Keys:
    address = options.need("address")
    if not (url := re.fullmatch(r"http://([\w-]+)(?::(\d+))?(/[^#]*)?", address.text())):
        raise address.refusal("must be http://SERVICE[:PORT][/PATH], with a service of the app")
    if (trust := options.take("trustforwardheader")).flag():
        trust.warn("has no effect: the proxy sets the X-Forwarded headers itself")
    headers = split_list(options.take("authresponseheaders"))
    if label := options.take("authresponseheadersregex"):
        if not (prefix := re.fullmatch(r"\^((?:[A-Za-z0-9]+-)+)(?:\.[*+]\$?)?", label.text())):
            raise label.refusal("must be the start of header names, such as ^X-Auth-")
        headers.append(f"{prefix[1]}*")
    method = None if options.take("preserverequestmethod").flag() else "GET"
    external = {"service": url[1], "port": url[2] or 80, "path": url[3] or "/", "method": method, "headers": headers}
    return {"auth": {"external": external}}


_KINDS: dict[str, Callable[[Labels, Context], Keys]] = {
    "addprefix": _add_prefix,
    "basicauth": _basic_auth,
    "buffering": lambda options, _: {"max_body_size": options.take("maxrequestbodybytes").parsed(_NUMBER, "0") or None},
    "compress": lambda options, _: {"compress": options.take("").flag("true")},
    "contenttype": lambda options, _: {},
    "forwardauth": _forward_auth,
    "headers": _headers,
    "ipallowlist": _allow_list,
    "ipwhitelist": _allow_list,
    "ratelimit": _rate_limit,
    "redirectregex": _redirect_regex,
    "redirectscheme": _redirect_scheme,
    "replacepath": lambda options, context: context.rewritten("path", options.need("path").text()),
    "replacepathregex": _replace_path_regex,
    "retry": lambda options, _: {},
    "stripprefix": _strip_prefix,
    "stripprefixregex": _strip_prefix_regex,
}
