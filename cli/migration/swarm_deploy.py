"""Converts a Swarm service's `deploy` and `ports` settings, omitting Swarm's defaults."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from cli.migration.app import App, JsonObject, cpus, duration, escaped, put_non_empty, size
from cli.migration.resource_owners import without_namespaces

PREFIXES = ("com.docker.stack.",)


def deploy_of(app: App, key: str, spec: JsonObject, nodes: Iterable[JsonObject]) -> JsonObject:
    """Returns the service's `deploy` section. `key` is its name in the Compose file, and `nodes` are the Swarm's."""
    deploy: JsonObject = {}
    mode = spec["Mode"]
    task = spec["TaskTemplate"]
    if "Replicated" in mode:
        replicas = (mode["Replicated"] or {}).get("Replicas", 1)
        deploy |= {"replicas": replicas} if replicas != 1 else {}
    elif "Global" in mode:
        deploy["mode"] = "global"
    elif "ReplicatedJob" in mode:
        job = mode["ReplicatedJob"] or {}
        deploy["mode"] = "replicated-job"
        put_non_empty(deploy, replicas=job.get("TotalCompletions") if job.get("TotalCompletions") != 1 else None)
    else:
        deploy["mode"] = "global-job"
    labels = without_namespaces(spec.get("Labels"), PREFIXES)
    if any(name.startswith("traefik.") for name in labels):
        app.note(
            f"{key} has labels for Traefik, which reads them from Docker. Set x-fairway.http.from_labels: true "
            "to make routes of them, and remove Traefik."
        )
    endpoint = spec.get("EndpointSpec") or {}
    put_non_empty(
        deploy,
        labels={name: escaped(value) for name, value in labels.items()},
        endpoint_mode="dnsrr" if endpoint.get("Mode") == "dnsrr" else None,
        placement=_placement(app, key, task.get("Placement") or {}, nodes),
        resources=_resources(app, key, task.get("Resources") or {}),
        restart_policy=_restart(task.get("RestartPolicy") or {}),
        update_config=_update(spec.get("UpdateConfig") or {}),
        rollback_config=_update(spec.get("RollbackConfig") or {}),
    )
    return deploy


def _placement(app: App, key: str, placement: JsonObject, nodes: Iterable[JsonObject]) -> JsonObject:
    constraints = []
    for constraint in placement.get("Constraints") or ():
        text = re.sub(r"\s*(==|!=)\s*", r" \1 ", constraint)
        subject = text.partition(" ")[0]
        if subject in ("node.hostname", "node.id", "node.ip"):
            app.note(
                f"{key} had the constraint `{text}`, which names a host of the Swarm. A service with a volume always "
                "runs where the volume is. For any other reason, add a constraint with a host of this cluster."
            )
            continue
        if subject.startswith("engine.labels."):
            app.note(f"{key} had the constraint `{text}`: set a label with `fairway host label` and use `node.labels.`")
            continue
        if subject.startswith("node.labels."):
            _note_host_label(app, nodes, subject.removeprefix("node.labels."))
        constraints.append(text)
    preferences = [
        entry["Spread"]["SpreadDescriptor"] for entry in placement.get("Preferences") or () if "Spread" in entry
    ]
    for descriptor in preferences:
        _note_host_label(app, nodes, descriptor.removeprefix("node.labels."))
    section: JsonObject = {}
    put_non_empty(
        section,
        constraints=constraints,
        preferences=[{"spread": descriptor} for descriptor in preferences],
        max_replicas_per_node=placement.get("MaxReplicas"),
    )
    return section


def _note_host_label(app: App, nodes: Iterable[JsonObject], label: str) -> None:
    labelled_hosts = [
        f"{node['Description']['Hostname']} {label}={node['Spec']['Labels'][label]}"
        for node in nodes
        if label in (node["Spec"].get("Labels") or {})
    ]
    app.note(
        f"Hosts need the label `{label}` (`fairway host label HOST {label}=VALUE`). "
        f"In the Swarm: {', '.join(labelled_hosts) or 'none'}."
    )


def ports_of(service: JsonObject) -> list[str | JsonObject]:
    """Returns the currently published ports, including those that Swarm assigned."""
    requested_ports = (service["Spec"].get("EndpointSpec") or {}).get("Ports") or []
    return [_port(port) for port in (service.get("Endpoint") or {}).get("Ports") or requested_ports]


def _port(port: JsonObject) -> str | JsonObject:
    published = port.get("PublishedPort")
    target = port["TargetPort"]
    protocol = port.get("Protocol") or "tcp"
    if port.get("PublishMode") == "host":
        entry: JsonObject = {"target": target}
        put_non_empty(entry, published=published, protocol=protocol if protocol != "tcp" else None)
        return entry | {"mode": "host"}
    return f"{published}:{target}" + (f"/{protocol}" if protocol != "tcp" else "")


def _resources(app: App, key: str, resources: JsonObject) -> JsonObject:
    section: JsonObject = {}
    for name in ("Limits", "Reservations"):
        values: JsonObject = resources.get(name) or {}
        amounts: JsonObject = {}
        put_non_empty(
            amounts, cpus=cpus(values.get("NanoCPUs")), memory=size(values.get("MemoryBytes")), pids=values.get("Pids")
        )
        put_non_empty(section, **{name.lower(): amounts})
        if values.get("GenericResources"):
            app.note(f"{key} reserves generic resources. Fairway's docs on devices describe GPUs and the like.")
    return section


def _restart(policy: JsonObject) -> JsonObject:
    section: JsonObject = {}
    put_non_empty(
        section,
        condition=policy.get("Condition") if policy.get("Condition") != "any" else None,
        delay=duration(policy.get("Delay")) if policy.get("Delay") != 5_000_000_000 else None,
        max_attempts=policy.get("MaxAttempts"),
        window=duration(policy.get("Window")),
    )
    return section


def _update(config: JsonObject) -> JsonObject:
    """Returns an `update_config` or `rollback_config` section without Swarm's defaults."""
    section: JsonObject = {}
    parallelism: Any = config.get("Parallelism")
    if parallelism not in (None, 1):
        section["parallelism"] = parallelism
    put_non_empty(
        section,
        delay=duration(config.get("Delay")),
        failure_action=config.get("FailureAction") if config.get("FailureAction") != "pause" else None,
        monitor=duration(config.get("Monitor")) if config.get("Monitor") != 5_000_000_000 else None,
        max_failure_ratio=config.get("MaxFailureRatio"),
        order=config.get("Order") if config.get("Order") != "stop-first" else None,
    )
    return section
