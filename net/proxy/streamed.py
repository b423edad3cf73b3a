"""Makes Envoy send each request body of unknown length to an HTTP/1 server on a separate connection. Pure.

Once a server has answered in HTTP/1.0 and kept the connection, Envoy sends such bodies on it without chunked encoding.
The server would read them as requests that no route has checked. A filter cannot tell which connections those are, so
each cluster of HTTP/1 servers has a copy that uses a connection only once.

The proxy's private BODY header holds a number, which equals STREAMED exactly if a body of unknown length follows.
"""

from __future__ import annotations

from net.proxy import syntax
from net.proxy.builder import ConfigBuilder
from net.proxy.clusters import single_use_name
from net.proxy.messages import STREAMED
from net.proxy.syntax import Json

_OTHER_VALUES = 1 << 31  # the weight that covers all other values of the BODY header


def with_streamed(builder: ConfigBuilder, route: Json) -> list[Json]:
    """Returns the routes that replace `route`, so that bodies of unknown length use single-use connections."""
    if (
        "route" not in route
        or (single_use_action := _with_single_use_clusters(builder, route["route"])) == route["route"]
    ):
        return [route]
    if _drops_length(route):
        return [route | {"route": single_use_action}]
    # Choose within one route if possible, since a second route would double the time that Envoy takes to load them.
    if "cluster" in single_use_action and "request_mirror_policies" not in single_use_action:
        pooled_action = dict(route["route"])
        choice = _choose_by_body(pooled_action.pop("cluster"), single_use_action["cluster"])
        return [route | {"route": pooled_action | choice}]
    headers = [syntax.header_is(syntax.BODY, [STREAMED]), *route["match"].get("headers", ())]
    return [route | {"match": route["match"] | {"headers": headers}, "route": single_use_action}, route]


def _with_single_use_clusters(builder: ConfigBuilder, action: Json) -> Json:
    def to_single_use(config: Json, key: str) -> Json:
        single_use = single_use_name(config.get(key, ""))
        return config | {key: single_use} if single_use in builder.clusters else config

    return to_single_use(action, "cluster") | syntax.truthy_fields(
        weighted_clusters=syntax.truthy_fields(
            clusters=[to_single_use(cluster, "name") for cluster in _weighted_clusters(action)]
        ),
        request_mirror_policies=[
            to_single_use(mirror, "cluster") for mirror in action.get("request_mirror_policies", ())
        ],
    )


def _weighted_clusters(action: Json) -> list[Json]:
    return list(action.get("weighted_clusters", {}).get("clusters", ()))


def _drops_length(route: Json) -> bool:
    configs = [route, *_weighted_clusters(route["route"])]
    return any(
        name.lower() == "content-length" for config in configs for name in config.get("request_headers_to_remove", ())
    )


def _choose_by_body(pooled: str, single_use: str) -> Json:
    """Chooses between two clusters by using the BODY header as the random number; STREAMED is its lowest value.

    A matcher would be clearer, but routes would take 50% longer to load.
    """
    shares = [{"name": single_use, "weight": int(STREAMED) + 1}, {"name": pooled, "weight": _OTHER_VALUES}]
    return {"weighted_clusters": {"header_name": syntax.BODY, "clusters": shares}}
