"""Exports metrics for the volumes of which this host is the primary (the writer)."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.agent.volumes.primary import Primary
from daemon.agent.volumes.role import VolumeHost
from daemon.node.metrics import Family, Owner, Sample, family
from daemon.state.claims import retained_copies
from daemon.state.tenants import tenant_of
from proto.process import clock
from spec.app import DEFAULT_TENANT
from spec.volumes.storage import lag_ms


def volume_labels(tenant: str, app: str, name: str) -> dict[str, str]:
    """Returns a volume's labels. The default tenant gets no tenant label, as in earlier releases."""
    return {"volume": f"{app}/{name}".removeprefix("/")} | ({"tenant": tenant} if tenant != DEFAULT_TENANT else {})


def volume_metrics(host: VolumeHost) -> Iterator[Family]:
    lags = []
    sizes = []
    for role in host.roles.values():
        if not isinstance(role, Primary):
            continue
        volume = role.volume
        owner = Owner(tenant_of(volume), volume.app)
        labels = volume_labels(*owner, volume.meta.name)
        for copy in retained_copies(volume):
            node = host.view.node(copy.node_id)
            lag = lag_ms(copy, clock.unix_ms())
            lag = clock.unix_ms() - volume.meta.created_unix_ms if lag is None else lag
            lags.append(Sample({**labels, "copy": node.meta.name if node else copy.node_id}, lag / 1000, "", owner))
        if volume.size_bytes:
            sizes.append(Sample(labels, volume.size_bytes, "", owner))
    yield family("fairway_volume_copy_lag_seconds", "Age of the newest complete state of a volume's copy.", lags)
    yield family("fairway_volume_size_bytes", "Size limit of a volume.", sizes)
