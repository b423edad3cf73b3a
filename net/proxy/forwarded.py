"""Configures how Envoy finds a request's client and sets X-Forwarded-*, which only trusted proxies may supply. Pure."""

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
# Some proxies append a port to the client's address in X-Forwarded-For. Envoy cannot parse that, so it is stripped.
# A header that does not match the pattern is left unchanged.
_WITH_PORT = r"^(.*,\s*)?(?:([0-9.]+)|\[([0-9a-fA-F:.]+)\]):[0-9]+$"
_WITHOUT_PORT = rf"%CEL(re.extract(request.headers['x-forwarded-for'], r'{_WITH_PORT}', r'\1\2\3'))%"
_DROP_PORT = {"append": header("x-forwarded-for", _WITHOUT_PORT, "OVERWRITE_IF_EXISTS")}


def _removal_mutation(name: Json) -> Json:
    return {"remove_on_match": {"key_matcher": name}}


def _filter_removing(name: Json) -> Json:
    # This filter also restores the Referer header if Envoy has removed it, since a separate filter would slow every
    # request.
    return syntax.header_mutation_filter(_removal_mutation(name), RESTORE_REFERER)


# CGI and WSGI servers read X_User as X-User, so a client could forge a header that a route's authentication sets.
DROP_UNDERSCORES = _filter_removing({"contains": "_"}) | {"name": "underscores"}
KEEP_UNDERSCORES = {DROP_UNDERSCORES["name"]: typed("config.route.v3.FilterConfig", disabled=True)}


def drop_lookalikes(route: Route, identity_headers: Iterable[str]) -> Json:
    """Returns a narrower replacement for DROP_UNDERSCORES.

    It removes headers that a server could mistake for one that the proxy sets, removes or rate-limits by. A name in
    `identity_headers`, which are the headers that authentication sets, may end in *.
    """
    names = {"x-forwarded-*", "x-real-ip", *identity_headers, route.rate_limit.by.partition(":")[2]}
    if route.HasField("external_auth"):
        names.add("x-original-*")
    for changes in (route.request_headers, *(backend.request_headers for backend in route.backends)):
        names.update(changes.set, changes.remove)
    patterns = []
    for name in sorted({name.lower() for name in names if "_" not in name}):
        segments = [re.escape(segment).replace(r"\*", ".*") for segment in name.split("-")]
        patterns += [
            f"{'-'.join(segments[:index])}_{'[-_]'.join(segments[index:])}" for index in range(1, len(segments))
        ]
        patterns += [f"{'-'.join(segments)}_.*"] if name.endswith("*") else []
    return _filter_removing(syntax.pattern("|".join(patterns)))


def peers(settings: ProxySettings) -> list[tuple[Json, Json]]:
    """Returns the filter chain match and the `ingress_chain` options for each kind of downstream peer.

    The kinds are untrusted clients, and trusted proxies if there are any. `early` lists the header changes that apply
    before routing.
    """
    remove_source = [{"remove": syntax.SOURCE}]
    remote_address_options: Json = {"use_remote_address": True, "skip_xff_append": True}
    untrusted_options = remote_address_options | {
        "early": [*remove_source, {"remove": "forwarded"}, _removal_mutation({"prefix": "x-forwarded-"})]
    }
    trusted_mutations = [*remove_source, _DROP_PORT]
    by_hop_count = remote_address_options | {"xff_num_trusted_hops": settings.trusted_hops, "early": trusted_mutations}
    if not settings.trusted_proxies:
        mutations = [*trusted_mutations, {"remove": "forwarded"}, {"remove": "x-forwarded-host"}]
        return [({}, by_hop_count | {"early": mutations} if settings.trusted_hops else untrusted_options)]
    ranges = [syntax.cidr(cidr) for cidr in dict.fromkeys(str(ip_network(cidr)) for cidr in settings.trusted_proxies)]
    by_range = extension(
        "http.original_ip_detection.xff.v3.XffConfig", xff_trusted_cidrs={"cidrs": ranges}, skip_xff_append=True
    )
    trusted_options = (
        by_hop_count
        if settings.trusted_hops
        else {"original_ip_detection_extensions": [by_range], "early": trusted_mutations}
    )
    return [({}, untrusted_options), ({"source_prefix_ranges": ranges}, trusted_options)]
