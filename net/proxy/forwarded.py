"""Determines a request's client and sets the forwarding headers, which only trusted proxies may supply. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import ip_network

from net.proxy import syntax
from net.proxy.messages import RESTORE_REFERER
from net.proxy.model import ProxySettings
from net.proxy.syntax import CLIENT_ADDRESS, Json, extension, header, typed
from proto.http_pb2 import Route

CLIENT_HEADERS = [
    header("x-forwarded-for", CLIENT_ADDRESS),
    header("x-real-ip", CLIENT_ADDRESS),
    header("x-forwarded-host", "%REQ(:authority)%", "ADD_IF_ABSENT"),
]
# Some proxies add the port to their client's address, which Envoy cannot read. Without a match, nothing changes.
_WITH_PORT = r"^(.*,\s*)?(?:([0-9.]+)|\[([0-9a-fA-F:.]+)\]):[0-9]+$"
_WITHOUT_PORT = rf"%CEL(re.extract(request.headers['x-forwarded-for'], r'{_WITH_PORT}', r'\1\2\3'))%"
_DROP_PORT = {"append": header("x-forwarded-for", _WITHOUT_PORT, "OVERWRITE_IF_EXISTS")}


def _removal_mutation(name: Json) -> Json:
    return {"remove_on_match": {"key_matcher": name}}


def _filter_removing(name: Json) -> Json:
    return syntax.header_mutation_filter(
        _removal_mutation(name), RESTORE_REFERER
    )  # a filter of its own would slow every request


# CGI and WSGI read X_User as X-User, which a route's authentication may set.
DROP_UNDERSCORES = _filter_removing({"contains": "_"}) | {"name": "underscores"}
KEEP_UNDERSCORES = {DROP_UNDERSCORES["name"]: typed("config.route.v3.FilterConfig", disabled=True)}


def drop_lookalikes(route: Route, vouched: Iterable[str]) -> Json:
    """Returns a narrower replacement for DROP_UNDERSCORES.

    It removes headers that a server could mistake for one that the proxy sets, removes or rate-limits by. A name may
    end in *.
    """
    names = {"x-forwarded-*", "x-real-ip", *vouched, route.rate_limit.by.partition(":")[2]}
    if route.HasField("external_auth"):
        names.add("x-original-*")
    for changes in (route.request_headers, *(backend.request_headers for backend in route.backends)):
        names.update(changes.set, changes.remove)
    found = []
    for name in sorted({name.lower() for name in names if "_" not in name}):
        words = [re.escape(word).replace(r"\*", ".*") for word in name.split("-")]
        found += [f"{'-'.join(words[:cut])}_{'[-_]'.join(words[cut:])}" for cut in range(1, len(words))]
        found += [f"{'-'.join(words)}_.*"] if name.endswith("*") else []
    return _filter_removing(syntax.pattern("|".join(found)))


def peers(settings: ProxySettings) -> list[tuple[Json, Json]]:
    """Returns the filter chain match and the `ingress_chain` options for each kind of peer."""
    unmarked = [{"remove": syntax.SOURCE}]
    direct: Json = {"use_remote_address": True, "skip_xff_append": True}
    stranger = direct | {"early": [*unmarked, {"remove": "forwarded"}, _removal_mutation({"prefix": "x-forwarded-"})]}
    believed = [*unmarked, _DROP_PORT]
    counted = direct | {"xff_num_trusted_hops": settings.trusted_hops, "early": believed}
    if not settings.trusted_proxies:
        own = [*believed, {"remove": "forwarded"}, {"remove": "x-forwarded-host"}]
        return [({}, counted | {"early": own} if settings.trusted_hops else stranger)]
    ranges = [syntax.cidr(cidr) for cidr in dict.fromkeys(str(ip_network(cidr)) for cidr in settings.trusted_proxies)]
    by_range = extension(
        "http.original_ip_detection.xff.v3.XffConfig", xff_trusted_cidrs={"cidrs": ranges}, skip_xff_append=True
    )
    trusted = counted if settings.trusted_hops else {"original_ip_detection_extensions": [by_range], "early": believed}
    return [({}, stranger), ({"source_prefix_ranges": ranges}, trusted)]
