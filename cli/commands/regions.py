"""Implements `region invite`, `join`, `ls`, `show`, `update` and `rm`, which pair this cluster with others."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable
from typing import Any

from cli.commands.auth.grants import grants_text
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.printing.output import details_text
from cli.regions import list_regions, region_names
from connection.cluster import Cluster
from connection.credentials.exchange import api_address_text, parse_address
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import regions_api_pb2 as api
from proto.accounts_pb2 import Grant, Role
from proto.control_pb2 import GetClusterRequest
from proto.formats import tickets
from proto.regions_pb2 import Region

_JOIN = "join the region"


def invite(options: argparse.Namespace) -> int:
    operation = "invite a region"
    cluster = _connect_without_tenant(options)
    request = api.InviteRegionRequest(terms=_pairing_terms(cluster, options))
    if options.valid is not None:
        request.valid_ms = option_duration_ms("--valid", options.valid, needs_unit=True)
    reply = cluster.ask(operation).InviteRegion(request)
    _warn(reply.warnings)
    if options.output != "json" and not options.quiet:
        expiry_time = humanize.timestamp(reply.expires_unix_ms)[:16].replace("T", " ")
        note = f"This region is {reply.name}. The other one will be {_format_rights(request.terms)} here."
        print(f"{note} Run this in it; it works once, until {expiry_time}.", file=sys.stderr)
    return output.print_result(options, reply, reply.token if options.quiet else f"fairway region join {reply.token}")


def join(options: argparse.Namespace) -> int:
    text = sys.stdin.read(tickets.TEXT_CHARACTERS_MAX) if options.token == ["-"] else "".join(options.token)
    try:
        token = tickets.encode(tickets.REGION, tickets.decode(tickets.REGION, text))
    except ValueError as error:
        raise CommandFailed(_JOIN, str(error), EXIT_USAGE) from None
    cluster = _connect_without_tenant(options)
    request = api.JoinRegionRequest(token=token, terms=_pairing_terms(cluster, options))
    reply = cluster.ask(_JOIN).JoinRegion(request)
    _warn(reply.warnings)
    text = f"Paired {reply.own_name} with {reply.region.meta.name}, which is {_format_rights(request.terms)} here."
    return output.print_result(options, _to_json(reply.region), text)


def ls(options: argparse.Namespace) -> int:
    reply = list_regions(connect(options, all_tenants=True))
    local_region = [{"name": reply.name, "state": "local", "cluster_id": reply.cluster_id}] if reply.name else []
    if options.quiet:
        for name in region_names(reply):
            print(name)
    elif options.output == "json":
        output.print_json([*local_region, *(_to_json(region, reply) for region in reply.regions)])
    else:
        rows = [(reply.name, "local", "-", "-", "-", "")] * len(local_region) + [
            _row(region, reply) for region in reply.regions
        ]
        output.print_table(("NAME", "STATE", "SINCE", "ROUND TRIP", "ACCESS HERE", "PROBLEM"), rows)
    return EXIT_OK


def show(options: argparse.Namespace) -> int:
    reply = list_regions(connect(options, all_tenants=True))
    region = next((region for region in reply.regions if region.meta.name == options.name), None)
    if region is None:
        problem = "that is this region itself" if options.name == reply.name else "there is no such region"
        raise CommandFailed(f"show region {options.name}", f"{problem}; `fairway region ls` lists the others")
    _, state, since, round_trip, access, problem = _row(region, reply)
    details = {
        "Name": region.meta.name,
        "Cluster": region.cluster_id,
        "State": f"{state} for {since}",
        "Problem": problem,
        "Round trip": round_trip,
        "Access here": access,
        "Voters": ", ".join(map(api_address_text, region.report.voters)),
        "Also tried": ", ".join(map(api_address_text, region.fixed_addresses)),
        "Gateways": ", ".join(region.report.gateway_addresses),
        "Ingress": ", ".join(region.report.ingress_addresses),
    }
    text = details_text((row for row in details.items() if row[1] not in ("", "-")), 13)
    return output.print_result(options, _to_json(region, reply), text)


def update(options: argparse.Namespace) -> int:
    operation = f"update region {options.name}"
    addresses = [parse_address("--address", address) for address in options.address]
    request = api.UpdateRegionRequest(name=options.name, addresses=addresses)
    region = _connect_without_tenant(options).ask(operation, repeatable=True).UpdateRegion(request).region
    endpoints = ", ".join(map(api_address_text, [*region.fixed_addresses, *region.report.voters]))
    return output.print_result(options, _to_json(region), f"Region {options.name} is tried at {endpoints}.")


def remove(options: argparse.Namespace) -> int:
    operation = f"remove region {options.name}"
    reply = _connect_without_tenant(options).ask(operation).RemoveRegion(api.RemoveRegionRequest(name=options.name))
    text = f"Removed region {options.name}."
    if reply.region.state != Region.STATE_REFUSING:  # "refusing" means that it has already removed this region
        text += f" Also run this there: fairway region rm {reply.own_name}"
    return output.print_result(options, _to_json(reply.region), text)


def _connect_without_tenant(options: argparse.Namespace) -> Cluster:
    cluster = connect(options)
    cluster.tenant = ""
    return cluster


def _pairing_terms(cluster: Cluster, options: argparse.Namespace) -> api.PairingTerms:
    """Returns this region's name and addresses, and the role that the other region gets here.

    Ignores FAIRWAY_TENANT, as all grants do.
    """
    terms = api.PairingTerms(
        name=options.name, addresses=[parse_address("--address", address) for address in options.address]
    )
    if (role := options.role or _default_role(cluster, options.tenant)) != "none":
        terms.grant.CopyFrom(Grant(role=Role.Value(f"ROLE_{role.upper()}"), tenant=options.tenant))
    elif options.tenant:
        raise CommandFailed("--tenant", "it limits a role, and --role none gives none", EXIT_USAGE)
    return terms


def _default_role(cluster: Cluster, tenant: str) -> str:
    if tenant:
        return "viewer"
    if cluster.read("pair regions").GetCluster(GetClusterRequest(brief=True)).cluster.strict:
        output.warn("without --role, the other region's people may do nothing in this strict cluster")
        return "none"
    output.warn(
        "without --role, the other region's people read the apps and logs of all tenants; --role none shows nothing"
    )
    return "viewer"


def _format_rights(terms: api.PairingTerms) -> str:
    return grants_text([terms.grant]) if terms.HasField("grant") else "without a role"


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        output.warn(warning)


def _row(region: Region, listing: api.ListRegionsReply) -> tuple[str, str, str, str, str, str]:
    name = region.meta.name
    return (
        name,
        humanize.enum(Region.State.DESCRIPTOR, region.state),
        humanize.age(region.state_since_unix_ms, listing.now_unix_ms),
        f"{region.round_trip_ms} ms" if region.round_trip_ms else "-",
        grants_text(listing.grants[name].grants) if name in listing.grants else "-",
        region.problem or region.gateway_problem,
    )


def _to_json(region: Region, listing: api.ListRegionsReply | None = None) -> dict[str, Any]:
    name = region.meta.name
    grants = output.plain(listing.grants[name]) if listing is not None and name in listing.grants else {}
    state = humanize.enum(Region.State.DESCRIPTOR, region.state)
    return {"name": name, **output.plain(region), "state": state, **grants}
