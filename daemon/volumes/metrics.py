"""The volumes whose claims this host has, as metrics."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from daemon.observe.metrics import Family, Sample
from daemon.state.claims import live_copies
from daemon.volumes.primary import Primary
from daemon.volumes.role import Host
from proto.process import clock
from spec.volumes.storage import IMAGE, MEMORY, full_name, lag_ms
from storage.errors import StorageFailure


def volume_metrics(host: Host) -> Iterator[Family]:
    lags, sizes, used = [], [], []
    for role in host.roles.values():
        if not isinstance(role, Primary):
            continue
        volume, labels = role.volume, {"volume": full_name(role.volume)}
        for copy in live_copies(volume):
            node, lag = host.view.node(copy.node_id), lag_ms(copy, clock.unix_ms())
            lag = clock.unix_ms() - volume.meta.created_unix_ms if lag is None else lag
            lags.append(Sample({**labels, "copy": node.meta.name if node else copy.node_id}, lag / 1000))
        if volume.size_bytes:
            sizes.append(Sample(labels, volume.size_bytes))
        with contextlib.suppress(StorageFailure, OSError):  # others may have to ask a server
            if volume.storage.driver in (IMAGE, MEMORY) and (count := role.driver.used_bytes()) is not None:
                used.append(Sample(labels, count))
    for name, about, samples in (
        ("copy_lag_seconds", "Age of the newest complete state of a volume's copy.", lags),
        ("size_bytes", "Size limit of a volume.", sizes),
        ("used_bytes", "Space used in a mounted volume.", used),
    ):
        if samples:
            yield Family(f"fairway_volume_{name}", "gauge", about, samples)
