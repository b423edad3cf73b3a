"""Bounds Envoy's memory with its overload manager, and by limiting how often listeners change. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence

from net.proxy.syntax import Json, extension, typed

HOST_SHARE = 4  # the default limit is the host's memory divided by this
BYTES_MIN = 256 << 20
DRAIN_S = 600  # how long connections of the previous process, or of a removed host name, may stay open
RELEASE_EVERY = "10s"  # how often up to 100 MiB of free memory is returned to the kernel
# Fractions of the limit. Above the first, Envoy increasingly sheds load. Above the second, it refuses requests.
SHEDDING = 0.8
FULL = 0.95
SILENCE_WHEN_FULL = "5s"  # the idle timeout of connections and streams when memory is full
HELD_PER_BYTE = 5  # bytes that Envoy retains per byte of a replaced listener's JSON; measured with 60 host names
_HEAP = "envoy.resource_monitors.fixed_heap"
# Without this flag, the allocator's caches count as used memory, and a proxy that was full once may never recover.
RUNTIME = {"envoy.reloadable_features.fixed_heap_use_allocated": True}


def limit_bytes(wanted_bytes: int, host_bytes: int) -> int:
    """Returns Envoy's memory limit. `wanted_bytes` 0 selects the default."""
    return max(wanted_bytes or host_bytes // HOST_SHARE, BYTES_MIN)


def bounded_to(bytes_max: int, connections_max: int) -> Json:
    """Returns the bootstrap fields that limit memory and connections."""
    connections = extension(
        "resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig",
        max_active_downstream_connections=connections_max,
    ) | {"name": "envoy.resource_monitors.global_downstream_max_connections"}
    heap = extension("resource_monitors.fixed_heap.v3.FixedHeapConfig", max_heap_size_bytes=bytes_max)
    scaled_trigger = [{"name": _HEAP, "scaled": {"scaling_threshold": SHEDDING, "saturation_threshold": FULL}}]
    timers = [
        {"timer": f"HTTP_DOWNSTREAM_{kind}_IDLE", "min_timeout": SILENCE_WHEN_FULL} for kind in ("CONNECTION", "STREAM")
    ]
    shorter_timeouts = typed("config.overload.v3.ScaleTimersOverloadActionConfig", timer_scale_factors=timers)
    release = typed("config.overload.v3.ShrinkHeapConfig", timer_interval=RELEASE_EVERY)
    actions: dict[str, Json] = {
        "reset_high_memory_stream": {"triggers": scaled_trigger},
        "reduce_timeouts": {"triggers": scaled_trigger, "typed_config": shorter_timeouts},
        "shrink_heap": {"triggers": _threshold_trigger(0), "typed_config": release},
        "stop_accepting_requests": {"triggers": _threshold_trigger(FULL)},
    }
    return {
        "overload_manager": {
            "refresh_interval": "0.25s",
            "resource_monitors": [connections, heap],
            "actions": [{"name": f"envoy.overload_actions.{name}", **action} for name, action in actions.items()],
            "loadshed_points": [
                {"name": "envoy.load_shed_points.tcp_listener_accept", "triggers": _threshold_trigger(1)}
            ],
            "buffer_factory_config": {"minimum_account_to_track_power_of_two": 20},  # streams that hold 1 MiB
        },
    }


def _threshold_trigger(share: float) -> list[Json]:
    return [{"name": _HEAP, "threshold": {"value": share}}]


class ListenerBudget:
    """Rate-limits listener changes, so that old listeners use at most half of Envoy's memory.

    Envoy keeps each replaced listener, with all its host names, for DRAIN_S. Hundreds of certificates that arrive one
    by one would otherwise fill its memory.
    """

    def __init__(self, memory_bytes_max: int) -> None:
        self._bytes_per_s = memory_bytes_max / 4 / DRAIN_S
        self._budget_used_until_s = 0.0

    def spend(self, before: Sequence[Json], after: Sequence[Json], now_s: float) -> bool:
        """Deducts the memory of the replaced listeners from the budget. Returns False if the change has to wait."""
        replaced_listeners = [listener for listener in before if listener not in after]
        if replaced_listeners and self._budget_used_until_s > now_s + DRAIN_S:
            return False
        retained_bytes = HELD_PER_BYTE * sum(len(json.dumps(listener)) for listener in replaced_listeners)
        self._budget_used_until_s = max(self._budget_used_until_s, now_s) + retained_bytes / self._bytes_per_s
        return True
