"""The disk guard's work on volumes follows what has changed."""

from __future__ import annotations

from unittest.mock import patch

from daemon.agent.disk_guard.stored_volumes import StoredVolumes
from daemon.node.config.sections import StorageConfig
from daemon.node.host.view import HostView
from proto.host_pb2 import HostItem, HostState
from proto.objects_pb2 import Meta, Mount, Task, Tenant, Volume


def volume(volume_id: str, name: str, tenant: str = "default") -> HostItem:
    return HostItem(key=f"volume/{volume_id}", volume=Volume(meta=Meta(id=volume_id, name=name, tenant=tenant)))


def test_unused_volumes_are_read_once_and_measured_only_for_isolated_tenants() -> None:
    view, task = HostView(), Task(meta=Meta(id="task", tenant="default"))
    task.spec.container.mounts.add(kind=Mount.KIND_VOLUME, source="data", target="/data")
    stored = StoredVolumes(StorageConfig(), view)

    def writers() -> dict[str, tuple[str, ...]]:
        return {place.id: info.writers for place, info in stored.locations([task]).items()}

    unused = [volume(f"v{number}", f"unused-{number}") for number in range(100)]
    red = HostItem(key="tenant/red", tenant=Tenant(meta=Meta(name="red")))
    view.apply(HostState(complete=True, put=[*unused, red, volume("old", "data"), volume("counted", "data", "red")]))
    assert writers() == {"old": ("task",), "counted": ()}
    view.apply(HostState(put=[volume("new", "data")], removed_keys=["volume/old"]))
    with patch.object(view, "volume", wraps=view.volume) as read:
        assert writers() == writers() == {"new": ("task",), "counted": ()}
    assert read.call_count == 2
    view.apply(HostState(complete=True, put=[red]))
    assert writers() == {}
