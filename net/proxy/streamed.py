"""Sends each body of unknown length to an HTTP/1 server on a separate connection. Pure.

Once a server has answered in HTTP/1.0 and kept the connection, Envoy sends such bodies on it without chunks. The server
would read them as requests that no route has checked. Nothing tells a filter which connections those are, so each
cluster of such servers has a twin that uses a connection only once.
"""

from __future__ import annotations

from net.proxy import syntax
from net.proxy.clusters import single_use_name
from net.proxy.messages import STREAMED
from net.proxy.parts import Parts
from net.proxy.syntax import Json

_OTHER_VALUES = 1 << 31  # of the header BODY


def with_streamed(parts: Parts, route: Json) -> list[Json]:
    """Returns the routes that replace `route`, so that bodies of unknown length use single-use connections."""
    if "route" not in route or (apart := _to_twins(parts, route["route"])) == route["route"]:
        return [route]
    if _drops_length(route):
        return [route | {"route": apart}]
    if "cluster" in apart and "request_mirror_policies" not in apart:  # a second route would double the time to load
        usual = dict(route["route"])
        choice = _choose_by_body(usual.pop("cluster"), apart["cluster"])
        return [route | {"route": usual | choice}]
    headers = [syntax.header_is(syntax.BODY, [STREAMED]), *route["match"].get("headers", ())]
    return [route | {"match": route["match"] | {"headers": headers}, "route": apart}, route]


def _to_twins(parts: Parts, action: Json) -> Json:
    def changed(user: Json, key: str) -> Json:
        twin = single_use_name(user.get(key, ""))
        return user | {key: twin} if twin in parts.clusters else user

    return changed(action, "cluster") | syntax.truthy_fields(
        weighted_clusters=syntax.truthy_fields(
            clusters=[changed(cluster, "name") for cluster in _weighted_clusters(action)]
        ),
        request_mirror_policies=[changed(mirror, "cluster") for mirror in action.get("request_mirror_policies", ())],
    )


def _weighted_clusters(action: Json) -> list[Json]:
    return list(action.get("weighted_clusters", {}).get("clusters", ()))


def _drops_length(route: Json) -> bool:
    changing = [route, *_weighted_clusters(route["route"])]
    return any(
        name.lower() == "content-length" for part in changing for name in part.get("request_headers_to_remove", ())
    )


def _choose_by_body(usual: str, twin: str) -> Json:
    """Chooses between two clusters by using the BODY header as the random number; STREAMED is its lowest value.

    A matcher would be clearer, but routes would take 50% longer to load.
    """
    shares = [{"name": twin, "weight": int(STREAMED) + 1}, {"name": usual, "weight": _OTHER_VALUES}]
    return {"weighted_clusters": {"header_name": syntax.BODY, "clusters": shares}}
