"""Cases named as in the Gateway API's conformance suite; docs/development/gateway-api.md says how they differ."""

from __future__ import annotations

from tests.ingress.gateway_objects import (
    Ask,
    a_filter,
    backend,
    filtered,
    full,
    gateway,
    listener,
    moved,
    pairs,
    path,
    prefix,
    redirect,
    route,
    secure,
    served,
    to,
)

OBJECTS, ASKS = {}, {}


def case(name, objects, *asks):
    """One without requests has a test of its own."""
    OBJECTS[name] = objects
    if asks:
        ASKS[name] = asks


def mirror(service, **more):
    return a_filter("RequestMirror", backendRef=backend(service), **more)


def marked(service, weight):
    return backend(service, weight=weight, filters=[a_filter("RequestHeaderModifier", set=pairs(mark=service))])


CHANGES = a_filter("RequestHeaderModifier", set=pairs(One="1"), add=pairs(Two="2"), remove=["Three"])
CHANGED = (
    Ask("/", "a", sees={"one": "1", "two": "2"}),
    Ask(
        "/",
        "a",
        dict.fromkeys(["ONE", "two", "three", "four"], "0"),
        sees={"one": "1", "two": "0,2", "three": None, "four": "0"},
    ),
)
SLOW = {"X-Sleep": "20"}

# Core
case("HTTPRouteSimpleSameNamespace", served(to("a")), Ask("/any?x", "a", sees={"path": "/any?x"}))
case(
    "HTTPRouteExactPathMatching",
    served(to("a", path("/tea", "Exact")), to("b", path("/pot/", "Exact"))),
    Ask("/tea", "a"),
    Ask("/pot/", "b"),
    *(Ask(each, 404) for each in ("/", "/tea/", "/tea/x", "/Tea", "/pot")),
)
case(
    "HTTPRouteMatching",
    served(to("a"), to("b", path("/tea/"), {"headers": pairs(Cup="1")})),
    *(Ask(each, "a") for each in ("/", "/teapot", "/x/tea")),
    *(Ask(each, "b") for each in ("/tea", "/tea/", "/tea/x")),
    Ask("/", "b", {"cup": "1"}),
)
case(
    "HTTPRouteHeaderMatching",
    served(
        to("b", {"headers": pairs(X="1")}),
        to("a", {"headers": pairs(Y="y")}),
        to("c", {"headers": pairs(X="1", Z="1")}),
    ),
    Ask("/", "a", {"y": "y"}),
    Ask("/", "b", {"x": "1", "y": "y"}),
    Ask("/", "c", {"x": "1", "z": "1"}),
    Ask("/", 404, {"y": "Y", "z": "1"}),
)
case(
    "HTTPRoutePathMatchOrder",
    served(to("a", path("/x")), to("b", path("/x/y")), to("c", path("/x/y", "Exact"))),
    Ask("/x/z", "a"),
    Ask("/x/y/z", "b"),
    Ask("/x/y", "c"),
)
case(
    "HTTPRouteMatchingAcrossRoutes",
    [
        gateway(listener(hostname="*.@")),
        route(to("c"), to("b", path("/b")), name="2", hosts=["x.@"]),
        route(to("a"), name="1", hosts=["x.@", "y.@"]),
    ],
    Ask("http://x.@/", "a"),
    Ask("http://x.@/b", "b"),
    Ask("http://y.@/b", "a"),
)
case(
    "HTTPRouteHostnameIntersection",
    [
        gateway(listener("one", "one.@"), listener("many", "*.many.@")),
        route(to("a", path("/a")), hosts=["*.@"]),
        route(to("b", path("/b")), name="2", hosts=["x.many.@", "many.@", "two.@"]),
    ],
    *(Ask(f"http://{each}/a", "a") for each in ("one.@", "one.@:81", "x.many.@", "z.y.many.@")),
    Ask("http://x.many.@/b", "b"),
    *(Ask(f"http://{each}", 404) for each in ("two.@/a", "two.@/b", "many.@/b", "y.many.@/b", "one.@/b")),
)
case(
    "HTTPRouteListenerHostnameMatching",
    [
        gateway(listener("a"), listener("b", "x.@"), listener("c", "*.@")),
        *(route(to(each), name=each, sectionName=each) for each in "abc"),
    ],
    Ask("/", "a"),
    Ask("http://x.@/", "b"),
    Ask("http://y.x.@/", "c"),
    Ask("http://x@/", 404),
)
case(
    "HTTPRouteHTTPSListener",
    [gateway(secure()), route(to("a"))],
    Ask("https://@/", "a"),
    Ask("https://@/", 404, {"Host": "unknown.test"}),
)
case(
    "HTTPRouteRedirectHostAndStatus",
    served(redirect("/a", hostname="new.test"), redirect("/b", hostname="new.test", statusCode=301)),
    moved("/a?q", "http://new.test/a?q"),
    moved("/b", "http://new.test/b", 301),
)
case("HTTPRouteRequestHeaderModifier", served(to("a", filters=[CHANGES])), *CHANGED)
case("HTTPRouteWeight", served({"backendRefs": [backend("a", weight=4), backend("b"), backend("c", weight=0)]}))
case(
    "HTTPRouteCrossNamespace",
    [
        gateway(listener(allowedRoutes={"namespaces": {"from": "All"}}), namespace="edge"),
        route(to("a"), namespace="edge"),
    ],
    Ask("/", "a"),
)
case("GatewayWithAttachedRoutes", [gateway(), route(to("a")), route(to("b", path("/b")), name="2")])
case("GatewayModifyListeners", served(to("a")), Ask("/", "a"), Ask("http://new.@/", 404))
case("HTTPRouteObservedGenerationBump", served(to("a")), Ask("/", "a"))
AFTER_A_CHANGE = {
    "GatewayModifyListeners": (
        [gateway(listener("new", "new.@")), route(to("a"))],
        Ask("/", 404),
        Ask("http://new.@/", "a"),
    ),
    "HTTPRouteObservedGenerationBump": (served(to("b")), Ask("/", "b")),
}

# Extended
case(
    "HTTPRouteMethodMatching",
    served(to("a", {"headers": pairs(x="1")}), to("b", {"method": "PUT"}), to("c", path("/c"))),
    Ask("/", 404),
    Ask("/", "a", {"x": "1"}),
    Ask("/", "b", {"x": "1"}, "PUT"),
    Ask("/c", "c", method="PUT"),
)
case(
    "HTTPRouteQueryParamMatching",
    served(
        to("a", {"queryParams": pairs(x="1")}),
        to("b", {"queryParams": pairs(x="1", y="2")}),
        to("c", {"headers": pairs(z="1")}),
    ),
    Ask("/?w&x=1", "a"),
    Ask("/?y=2&x=1", "b"),
    Ask("/?x=1&y=2", "c", {"z": "1"}),
    *(Ask(each, 404) for each in ("/?X=1", "/?x=11", "/?y=2")),
)
case("HTTPRouteNamedRule", served(to("a", path("/a"), name="first"), to("b")), Ask("/a", "a"), Ask("/", "b"))
for status in (303, 307, 308):
    case(
        f"HTTPRoute{status}Redirect",
        served(redirect("/", statusCode=status, path=full("/new"))),
        moved("/old", "http://@/new", status, method="POST"),
    )
case(
    "HTTPRouteRedirectPath",
    served(redirect("/a", path=prefix("/new")), redirect("/b", path=full("/new"), hostname="new.test")),
    moved("/a/x?q", "http://@/new/x?q"),
    moved("/b/x?q", "http://new.test/new?q"),
)
case(
    "HTTPRouteRedirectPort",
    served(redirect("/a", port=81), redirect("/b", port=80, hostname="new.test")),
    moved("/a", "http://@:81/a"),
    moved("/b", "http://new.test/b"),
)
case(
    "HTTPRouteRedirectScheme",
    served(redirect("/", scheme="https")),
    moved("/a", "https://@/a"),
    moved("http://@:80/a", "https://@/a"),
)
case(
    "HTTPRouteRedirectPortAndScheme",
    [
        gateway(listener(), secure()),
        route(
            redirect("/a", scheme="https", port=443),
            redirect("/b", scheme="http", port=443),
            redirect("/c", hostname="new.test", port=443),
        ),
    ],
    moved("/a", "https://@/a"),
    moved("https://@/b", "http://@:443/b"),
    moved("/c", "http://new.test:443/c"),
    moved("https://@/c", "https://new.test/c"),
)
case(
    "HTTPRouteRewriteHost",
    served(filtered("/", "URLRewrite", hostname="inner.test")),
    Ask("/x", "a", sees={"host": "inner.test", "path": "/x"}),
)
case(
    "HTTPRouteRewritePath",
    served(
        *(
            filtered(old, "URLRewrite", path=new)
            for old, new in [("/a", prefix("/n/")), ("/b/", prefix("")), ("/c", full("/n"))]
        )
    ),
    *(
        Ask(old, "a", sees={"path": new})
        for old, new in [("/a/x", "/n/x"), ("/a/", "/n/"), ("/b", "/"), ("/b/x", "/x"), ("/c/x?q", "/n?q")]
    ),
)
case(
    "HTTPRouteResponseHeaderModifier",
    served(
        *(
            filtered(f"/{verb}", "ResponseHeaderModifier", **{verb: pairs(**{"x-own": "2", "New": "3"})})
            for verb in ("set", "add")
        ),
        filtered("/", "ResponseHeaderModifier", remove=["X-OWN"]),
    ),
    Ask("/set", "a", gets={"x-own": "2", "new": "3"}),
    Ask("/add", "a", gets={"x-own": "1,2", "new": "3"}),
    Ask("/", "a", gets={"x-own": None}),
)
case("HTTPRouteBackendRequestHeaderModifier", served({"backendRefs": [backend("a", filters=[CHANGES])]}), *CHANGED)
case("HTTPRouteRequestHeaderModifierBackendWeights", served({"backendRefs": [marked("a", 4), marked("b", 1)]}))
case("HTTPRouteRequestMirror", served(to("a", filters=[mirror("b")])))
case("HTTPRouteRequestMultipleMirrors", served(to("a", filters=[mirror("b"), mirror("c")])))
case(
    "HTTPRouteRequestPercentageMirror",
    served(to("a", filters=[mirror("b", percent=25), mirror("c", fraction={"numerator": 3, "denominator": 4})])),
)
for name, key in (("Request", "request"), ("BackendRequest", "backendRequest")):
    case(
        f"HTTPRouteTimeout{name}",
        served(*(to("a", path(f"/{time}"), timeouts={key: time}) for time in ("50ms", "0s", "1m"))),
        Ask("/50ms", 504, SLOW),
        Ask("/0s", "a", {"X-Sleep": "0.1"}),
        Ask("/1m", "a"),
    )
case(
    "HTTPRouteRetry",
    served(to("a", retry={"codes": [500], "attempts": 3, "backoff": "1ms"})),
    Ask("/", 500, {"X-Status": "500", "X-Count": "listed"}, sees={"count": 4}),
    Ask("/", 503, {"X-Status": "503", "X-Count": "unlisted"}, sees={"count": 1}),
)
case(
    "HTTPRouteRetryWithRequestTimeout",
    served(
        *(
            to("a", path(f"/{time}"), retry={"codes": [500], "attempts": 3}, timeouts={"request": time})
            for time in ("150ms", "1m")
        )
    ),
    Ask("/150ms", 504, {"X-Status": "500", "X-Sleep": "0.1"}),
    Ask("/1m", 500, {"X-Status": "500", "X-Count": "in time"}, sees={"count": 4}),
)
case("HTTPRouteRetryWithBackendTimeout", served(to("a", retry={"attempts": 2}, timeouts={"backendRequest": "100ms"})))
case("HTTPRouteBackendProtocolH2C", served(to("rpc")))
case("HTTPRouteBackendProtocolWebSocket", [gateway(secure()), route(to("a"))])
ALLOW, PAGE = "access-control-allow", {"Origin": "https://x.page.test"}
PREFLIGHT = {**PAGE, "Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-a"}
case(
    "HTTPRouteCORS",
    served(
        filtered(
            "/",
            "CORS",
            allowOrigins=["https://*.page.test"],
            allowMethods=["PUT"],
            allowHeaders=["x-a"],
            exposeHeaders=["x-own"],
        )
    ),
    Ask(
        "/",
        200,
        PREFLIGHT,
        "OPTIONS",
        gets={f"{ALLOW}-methods": "PUT", f"{ALLOW}-headers": "x-a", "access-control-max-age": "5", "x-own": None},
    ),
    Ask("/", "a", PAGE, gets={f"{ALLOW}-origin": PAGE["Origin"], "access-control-expose-headers": "x-own"}),
    Ask("/", 200, {**PREFLIGHT, "Origin": "https://page.test"}, "OPTIONS", gets={f"{ALLOW}-origin": None}),
)
case(
    "HTTPRouteCORSAllowCredentialsBehavior",
    served(*(filtered(f"/{on}", "CORS", allowOrigins=[PAGE["Origin"]], allowCredentials=on) for on in (True, False))),
    Ask("/True", "a", PAGE, gets={f"{ALLOW}-credentials": "true"}),
    Ask("/False", "a", PAGE, gets={f"{ALLOW}-credentials": None}),
)
case(
    "HTTPRouteListenerPortMatching",
    [gateway(listener(), secure()), route(to("a"), port=80), route(to("b"), name="2", port=443)],
    Ask("/", "a"),
    Ask("https://@/", "b"),
    Ask("/", "a", {"X-Forwarded-Proto": "https"}),
)
case(
    "GatewayHTTPListenerIsolation",
    [
        gateway(listener("a", "*.@"), listener("b", "*.b.@"), listener("none", "c.@")),
        *(route(to(each, path(f"/{each}")), name=each, hosts=["*.@", "x.b.@"], sectionName=each) for each in "ab"),
    ],
    Ask("http://x.@/a", "a"),
    Ask("http://x.b.@/b", "b"),
    *(Ask(f"http://{each}", 404) for each in ("x.@/b", "x.b.@/a", "y.b.@/a", "c.@/a")),
)
