"""Implements `host ls`, `show`, `cordon`, `activate`, `rm`, `label` and `public-address`.

The API calls a host a "node". A node's `block` is the subnet of its tasks. A cluster is "stretched" if it spans several
sites, which reach each other at public addresses.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence

from cli.commands.long_lists import NODES_PER_PAGE, SUMMARY_ROWS_MAX, format_counts, pages, wants_summary
from cli.commands.path_changes import confirm_path_change
from cli.commands.ssh_context import forgetting_host
from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import devices as device_lines
from cli.printing import humanize, output
from cli.printing.output import print_details
from cli.problems import problems_if_known
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, objects_pb2
from proto.rules.levels import SITES_LEVEL
from proto.rules.paths import UNREACHABLE, ZONE_LABEL, is_stretched, public_endpoint


def ls(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    nodes = all_nodes(cluster, "list hosts")
    if not options.quiet and options.output != "json":
        _add_problem_names(cluster, nodes)
    if wants_summary(options, len(nodes)):
        summarise_nodes(nodes)
    elif options.quiet:
        print("".join(f"{view.node.meta.name}\n" for view in nodes), end="")
    elif options.output == "json":
        output.print_items(nodes)
    else:
        print_nodes(nodes, wide=options.output == "wide")
    return EXIT_OK


def _add_problem_names(cluster: Cluster, nodes: Sequence[control_pb2.NodeView]) -> None:
    """Adds the name of a node's worst problem to its message, if that is empty or only says it is unreachable."""
    by_id = {view.node.meta.id: view.node for view in nodes}
    problem_report = problems_if_known(cluster)
    if problem_report is None:
        return
    for problem in problem_report.problems:
        if (node := by_id.get(problem.subject_id)) is not None and (message := _message(node)) in ("", UNREACHABLE):
            node.state_message = "; ".join(filter(None, (message, problem.name, f"see: fairway why {node.meta.name}")))


def all_nodes(cluster: Cluster, operation: str) -> list[control_pb2.NodeView]:
    """Returns all nodes, sorted by name."""
    replies = pages(cluster.read(operation).ListNodes, control_pb2.ListNodesRequest(), NODES_PER_PAGE)
    return sorted((view for reply in replies for view in reply.nodes), key=lambda view: view.node.meta.name)


def summarise_nodes(nodes: list[control_pb2.NodeView]) -> None:
    """Prints the number of hosts in each state, then a table of the voters and the hosts that need attention."""
    states = format_counts(format_state(view.node).replace(", ", " and ") for view in nodes)
    print(f"{humanize.plural(len(nodes), 'host')}: {states}\n")
    notable = [view for view in nodes if view.node.voter or format_state(view.node) != "ready" or _message(view.node)]
    notable.sort(key=lambda view: not view.node.voter)
    print_nodes(notable[:SUMMARY_ROWS_MAX], wide=False)
    overflow_note = f"{len(notable) - SUMMARY_ROWS_MAX} more hosts need attention. " * (len(notable) > SUMMARY_ROWS_MAX)
    print(f"\n{overflow_note}To list all hosts: fairway host ls -o wide")


def print_nodes(nodes: list[control_pb2.NodeView], *, wide: bool) -> None:
    now = time.time_ns() // 1_000_000
    headings = ["HOST", "STATE", "ROLE", "TASKS", "ADDRESS", "CPU", "MEMORY", "AGE", "MESSAGE"]
    if wide:
        headings[8:8] = ["ID", "BLOCK", "VERSION", "KERNEL", "LABELS"]
    rows = []
    for view in nodes:
        node = view.node
        description = view.node.description
        row = [
            node.meta.name,
            format_state(node),
            format_role(view),
            str(view.task_count),
            f"{node.address} ({public_endpoint(node)})"
            if node.public_address not in ("", node.address)
            else node.address,
            f"{humanize.cores(view.cpu_reserved_millis)}/{humanize.cores(description.cpu_millis)}",
            f"{humanize.size(view.memory_reserved_bytes)}/{humanize.size(description.memory_bytes)}",
            humanize.age(node.meta.created_unix_ms, now),
            _message(node),
        ]
        if wide:
            labels = ",".join(f"{key}={value}" for key, value in sorted(node.meta.labels.items()))
            row[8:8] = [
                node.meta.id,
                node.network.block,
                description.fairway_version,
                description.kernel,
                labels,
            ]
        rows.append(row)
    output.print_table(headings, rows)


def _message(node: objects_pb2.Node) -> str:
    return node.state_message or "; ".join(node.description.missing_features) or _format_cordons_and_conditions(node)


def _format_cordons_and_conditions(node: objects_pb2.Node) -> str:
    """Formats a node's cordon reasons and conditions. Problems between hosts are left to `show` and `doctor`."""
    # A cordon has a `holder` if a maintenance run set it. `owner` describes who set it.
    reasons = [cordon.owner if cordon.holder else cordon.reason for cordon in node.cordons]
    return "; ".join(
        [*filter(None, reasons), *(condition.kind for condition in node.conditions if not condition.node_id)]
    )


def format_state(node: objects_pb2.Node) -> str:
    """Formats a node's state, such as "ready", "down", "ready, cordoned" or "new, draining"."""
    state = humanize.enum(objects_pb2.NodeState.DESCRIPTOR, node.state) or "new"
    if node.availability in (objects_pb2.AVAILABILITY_CORDONED, objects_pb2.AVAILABILITY_DRAINING):
        state += ", " + humanize.enum(objects_pb2.Availability.DESCRIPTOR, node.availability)
    return state


def format_role(view: control_pb2.NodeView) -> str:
    if view.leader:
        return "leader"
    if view.node.voter:
        return "voter"
    return "learner" if view.node.role == objects_pb2.NODE_ROLE_VOTER else "worker"


def show(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    view = _get_node(cluster, f"show host {options.node}", options.node)
    if options.output == "json":
        output.print_json(output.plain(view))
        return EXIT_OK
    node = view.node
    description = view.node.description
    now = time.time_ns() // 1_000_000
    system = f"{description.operating_system}, kernel {description.kernel}, {description.architecture}"
    level = f"feature level {max(description.feature_level, 1)}"
    runtimes = ", ".join(description.runtimes) or "runc"
    containerd = f"containerd {description.containerd_version} with {runtimes}"
    software = f"fairway {description.fairway_version} ({level}), {containerd}"
    removal = f"automatic after {humanize.duration(node.remove_after_ms)} down, unless it holds a volume's data"
    rows = [
        ("Host", node.meta.name),
        ("Id", node.meta.id),
        ("State", f"{format_state(node)}, for {humanize.age(node.state_since_unix_ms, now)}"),
        ("Message", node.state_message),
        *(
            (
                "Cordon",
                f"by {cordon.owner}, for {humanize.age(cordon.since_unix_ms, now)}: {cordon.reason}".removesuffix(": "),
            )
            for cordon in node.cordons
        ),
        ("Lacks", "; ".join(description.missing_features)),
        ("Reserved", f"for tenant {', '.join(node.reserved_for)}" if node.reserved_for else ""),
        ("Role", format_role(view)),
        ("Removal", removal if node.remove_after_ms else ""),
        ("Address", f"{node.address} (API port {node.api_port})"),
        ("Public", public_endpoint(node)),
        ("Tasks", f"{view.task_count} on the addresses {node.network.block}"),
        ("CPU", _format_reserved(humanize.cores(view.cpu_reserved_millis), humanize.cores(description.cpu_millis))),
        (
            "Memory",
            _format_reserved(humanize.size(view.memory_reserved_bytes), humanize.size(description.memory_bytes)),
        ),
        ("System", f"{system}, cgroup {description.cgroup_version}"),
        ("Software", software),
        ("Last stop", _last_stop(node.life)),
        ("Labels", ", ".join(f"{key}={value}" for key, value in sorted(node.meta.labels.items()))),
        ("Certificate", f"good until {humanize.timestamp(node.certificate_expires_unix_ms)}"),
        ("Last heard", f"{humanize.duration(view.last_heard_ms)} ago"),
        *(
            ("Condition", f"{condition.kind}: {condition.message}, for {humanize.age(condition.since_unix_ms, now)}")
            for condition in node.conditions
        ),
    ]
    print_details(rows, 13)
    if description.devices:
        request = control_pb2.ListTasksRequest(node=node.meta.id, all=True)
        tasks = cluster.read(f"show host {options.node}").ListTasks(request).tasks
        print()
        output.print_table(device_lines.HEADINGS, device_lines.rows(node, tasks))
    return EXIT_OK


def _last_stop(life: objects_pb2.DaemonLife) -> str:
    """Describes why the daemon last stopped, or returns "" after a clean shutdown."""
    return {
        life.END_CRASH: "fairwayd crashed or was killed",
        life.END_HOST_FAILURE: "the host crashed or lost power",
    }.get(life.last_end, "")


def _format_reserved(reserved: str, total: str) -> str:
    return f"{reserved} of {total} reserved"


def cordon(options: argparse.Namespace) -> int:
    node = _set_availability(options, "cordon", objects_pb2.AVAILABILITY_CORDONED)
    return _print_change(options, node, "gets no new tasks until 'fairway host activate'")


def activate(options: argparse.Namespace) -> int:
    node = _set_availability(options, "activate", objects_pb2.AVAILABILITY_ACTIVE)
    owners = "; ".join(cordon.owner for cordon in node.cordons if cordon.holder)
    return _print_change(options, node, f"stays cordoned for {owners}" if owners else "accepts tasks again")


def rm(options: argparse.Namespace) -> int:
    request = control_pb2.RemoveNodeRequest(node=options.node, force=options.force, repeats=True)
    cluster = connect(options, all_tenants=True)
    operation = f"remove host {options.node}"
    with forgetting_host(cluster, operation, options.node):
        progress = ""
        while (reply := cluster.ask(operation).RemoveNode(request)).unfinished:  # the call itself waits
            if reply.unfinished != progress:
                progress = reply.unfinished
                print(f"Waiting: {progress}.", file=sys.stderr, flush=True)
    return output.print_result(options, reply, reply.message or f"Removed {options.node}.")


def label(options: argparse.Namespace) -> int:
    request = control_pb2.UpdateNodeRequest(node=options.node, force=options.force)
    for text in options.labels:
        name, equals, value = text.partition("=")
        if equals and name:
            request.set_labels[name] = value
        elif text.endswith("-") and len(text) > 1:
            request.remove_labels.append(text[:-1])
        else:
            message = f"{text!r} is neither NAME=VALUE nor NAME- (to remove it)"
            if options.node in ("add", "set"):  # the user assumed that there is a subcommand
                message += f"; type: fairway host label {' '.join(options.labels)}"
            raise CommandFailed("host label", message, EXIT_USAGE)
    cluster = connect(options, all_tenants=True)
    operation = f"label host {options.node}"
    if ZONE_LABEL in (*request.set_labels, *request.remove_labels):
        confirm_path_change(cluster, operation, request, "--force", confirmed=options.force)
    reply = cluster.ask(operation, repeatable=True).UpdateNode(request)
    labels = ", ".join(f"{key}={value}" for key, value in sorted(reply.node.meta.labels.items()))
    return _print_change(options, reply.node, f"has the labels {labels}" if labels else "has no labels")


def public_address(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    operation = f"set the public address of {options.node}"
    require_level(cluster, operation, SITES_LEVEL, "public addresses")
    address = "" if options.address == "none" else options.address
    request = control_pb2.UpdateNodeRequest(node=options.node, public_address=address)
    confirm_path_change(cluster, operation, request, "--yes", confirmed=options.yes)
    node = cluster.ask(operation, repeatable=True).UpdateNode(request).node
    if address and not is_stretched(
        cluster.read(operation).GetCluster(control_pb2.GetClusterRequest(brief=True)).cluster
    ):
        output.warn("zones keep using private addresses until every voter has a public one")
    return _print_change(
        options, node, f"has the public address {public_endpoint(node)}" if address else "has no public address"
    )


def _set_availability(
    options: argparse.Namespace,
    verb: str,
    availability: objects_pb2.Availability.ValueType,
) -> objects_pb2.Node:
    request = control_pb2.UpdateNodeRequest(
        node=options.node, availability=availability, reason=getattr(options, "reason", "")
    )
    return (
        connect(options, all_tenants=True).ask(f"{verb} host {options.node}", repeatable=True).UpdateNode(request).node
    )


def _print_change(options: argparse.Namespace, node: objects_pb2.Node, description: str) -> int:
    if options.output == "json":
        output.print_json(output.plain(node))
    else:
        print(f"{node.meta.name} {description}.", flush=True)
    return EXIT_OK


def _list(cluster: Cluster, operation: str, node: str) -> list[control_pb2.NodeView]:
    request = control_pb2.ListNodesRequest(node=node)
    reply = cluster.read(operation).ListNodes(request)
    return list(reply.nodes)


def _get_node(cluster: Cluster, operation: str, node: str) -> control_pb2.NodeView:
    matches = _list(cluster, operation, node)
    if len(matches) != 1:
        raise CommandFailed(operation, "there is no such host; see: fairway host ls")
    return matches[0]
