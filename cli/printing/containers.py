"""Formats a service's container settings for `fairway show`."""

from __future__ import annotations

from collections.abc import Iterable

from cli.printing import humanize
from proto import objects_pb2
from proto.rules.log_receivers import driver_name

COMMAND_CHARACTERS_MAX = 60


def format_networks(spec: objects_pb2.ServiceSpec) -> str:
    """Formats the networks, such as "default, shared (another app's)"."""
    return ", ".join(f"{name} (another app's)" if name in spec.external_networks else name for name in spec.networks)


def format_init_task(init: objects_pb2.InitTask) -> str:
    """Formats an init task, such as "migrate:1 up", or just "./check" if it uses the service's image."""
    return " ".join(filter(None, [init.image, _shorten([*init.entrypoint.values, *init.command.values])]))


def format_hooks(container: objects_pb2.ContainerSpec) -> str:
    """Formats the lifecycle hooks, such as "post_start ./warm, pre_stop ./drain"."""
    hooks = [("post_start", hook) for hook in container.post_start] + [
        ("pre_stop", hook) for hook in container.pre_stop
    ]
    return ", ".join(f"{hook_kind} {_shorten(hook.command)}" for hook_kind, hook in hooks)


def format_logging(container: objects_pb2.ContainerSpec) -> str:
    """Formats the log settings, such as "syslog, at most 3 files". Returns "" if the container has none."""
    if not container.HasField("logging"):
        return ""
    logging = container.logging
    if logging.driver == objects_pb2.Logging.DRIVER_NONE:
        return "not kept"
    parts = [
        driver_name(logging.driver),
        f"at most {humanize.plural(logging.files_max, 'file')}" if logging.files_max else "",
        f"files of {humanize.size(logging.size_bytes_max)}" if logging.size_bytes_max else "",
        f"a new file after {humanize.duration(1_000 * logging.age_s_max)}" if logging.age_s_max else "",
        "compressed" if logging.compress else "",
        f"{logging.lines_per_s_max} lines a second" if logging.lines_per_s_max else "",
        f"{humanize.size(logging.bytes_per_s_max)} a second" if logging.bytes_per_s_max else "",
    ]
    return ", ".join(filter(None, parts)) or "as the hosts say"


def format_shares(shares: objects_pb2.KernelShares) -> str:
    """Formats the CPU and swap settings, such as "cores 0-3, 512 CPU shares, swap 32M"."""
    swap = "unbounded" if shares.swap_bytes < 0 else humanize.size(shares.swap_bytes)
    parts = [
        f"cores {shares.cpus}" if shares.cpus else "",
        f"{shares.cpu_shares} CPU shares" if shares.cpu_shares else "",
        f"CPU period {shares.cpu_period_us} us" if shares.cpu_period_us else "",
        f"swap {swap}" if shares.swap_bytes else "",
    ]
    return ", ".join(filter(None, parts))


def format_isolation(isolation: objects_pb2.Isolation) -> str:
    """Formats the isolation settings, such as "runtime crun, user namespace"."""
    parts = [
        f"runtime {isolation.runtime}" if isolation.runtime else "",
        "user namespace" if isolation.user_namespace else "",
    ]
    return ", ".join(filter(None, parts))


def format_sharing(sharing: objects_pb2.Sharing) -> str:
    """Formats the shared namespaces, such as "processes and IPC of web"."""
    shared_namespaces = " and ".join(
        filter(None, ["processes" if sharing.processes else "", "IPC" if sharing.ipc else ""])
    )
    return f"{shared_namespaces} of {sharing.processes or sharing.ipc}" if shared_namespaces else ""


def _shorten(command: Iterable[str]) -> str:
    text = " ".join(command)
    return text if len(text) <= COMMAND_CHARACTERS_MAX else text[: COMMAND_CHARACTERS_MAX - 3] + "..."
