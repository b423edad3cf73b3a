"""A strict CSI driver whose disks are loop files: python csi_driver.py FOLDER SOCKET NODE ZONE ABILITY...

The processes of all hosts share FOLDER as their storage system. A call that breaks the specification fails, and is
listed in the state's `violations`.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty

from proto import csi_pb2 as csi

NAME = "loop.csi.test"
SECRET = "open sesame"
ALL = ("controller", "node", "topology", "attach", "stage", "snapshots", "online")  # the other ability: offline
FREE_LOOKS_MAX = 50
Code = grpc.StatusCode


class Answer(Exception):
    """A code and a message."""


@contextlib.contextmanager
def state_of(folder: Path) -> Iterator[dict[str, Any]]:
    """`faults` has a list for a method: what its next calls answer after they have taken effect."""
    path = folder / "state.json"
    with (folder / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        empty = {"volumes": {}, "snapshots": {}, "violations": [], "faults": {}}
        state = json.loads(path.read_text()) if path.exists() else empty
        try:
            yield state
        finally:
            (folder / "new").write_text(json.dumps(state))
            (folder / "new").replace(path)


def run(*command: object) -> str:
    return subprocess.run([*map(str, command)], check=True, capture_output=True, text=True).stdout.strip()


def is_free(disk: Path) -> bool:
    """The kernel frees a loop device a moment after its last mount."""
    for _ in range(FREE_LOOKS_MAX):
        if not run("losetup", "--associated", disk):
            return True
        time.sleep(0.02)
    return False


class LoopDriver:
    state: dict[str, Any]

    def __init__(self, folder: Path, node: str, zone: str, able: tuple[str, ...]) -> None:
        self.folder, self.node, self.able = folder, node, able
        self.topology = {"segments": {"zone": zone}} if "topology" in able else None
        self.grows = "online" in able or "offline" in able
        self.staged: dict[str, str] = {}  # believed, without a look at the kernel
        self.published: dict[str, str] = {}

    def answer(self, method: str, data: bytes, context: grpc.ServicerContext) -> bytes:
        request = getattr(csi, f"{method}Request").FromString(data)
        with state_of(self.folder) as self.state:
            try:
                self.check(request)
                reply = getattr(self, method)(request) or {}
                if faults := self.state["faults"].get(method):
                    raise Answer(Code[faults.pop(0)], f"could not log in with {SECRET}")
            except Answer as error:
                context.abort(*error.args)
            except (AssertionError, subprocess.CalledProcessError) as error:
                self.state["violations"].append(f"{self.node}: {method}: {error}")
                context.abort(Code.FAILED_PRECONDITION, str(error))
        return getattr(csi, f"{method}Response", Empty)(**reply).SerializeToString()

    def check(self, request: Any) -> None:
        assert getattr(request, "volume_id", True), "no volume id"
        if hasattr(request, "secrets"):
            assert request.secrets == {"key": SECRET}, "wrong secrets"
        if hasattr(request, "volume_context"):
            assert request.volume_context == {"of": request.volume_id}, "wrong volume context"
        if hasattr(request, "publish_context"):
            attaches = "attach" in self.able
            assert request.publish_context == ({"at": self.node} if attaches else {}), "wrong publish context"
            assert not attaches or self.volume(request.volume_id)["node"] == self.node, "not attached here"
        if hasattr(request, "staging_target_path"):
            assert bool(request.staging_target_path) == ("stage" in self.able), "wrong staging path"
        if hasattr(request, "volume_capability"):
            wanted = request.volume_capability
            assert wanted.HasField("mount") and wanted.access_mode.mode == 1, "wrong capability"

    def volume(self, handle: str) -> dict[str, Any]:
        if handle not in self.state["volumes"]:
            raise Answer(Code.NOT_FOUND, "no such volume")
        return self.state["volumes"][handle]

    def mount(self, handle: str, target: str) -> None:
        assert is_free(self.folder / handle), "a second writer"
        run("mount", "-o", "loop,nouuid", self.folder / handle, target)

    def Probe(self, _: Any) -> Any:
        return {"ready": {"value": False}} if self.state.get("starting") else {}

    def GetPluginInfo(self, _: Any) -> Any:
        return {"name": NAME}

    def GetPluginCapabilities(self, _: Any) -> Any:
        known = {
            "controller": {"service": {"type": 1}},
            "topology": {"service": {"type": 2}},
            "online": {"volume_expansion": {"type": 1}},
            "offline": {"volume_expansion": {"type": 2}},
        }
        return {"capabilities": [known[each] for each in self.able if each in known]}

    def capabilities(self, **numbers: int) -> Any:
        return {"capabilities": [{"rpc": {"type": numbers.get(each, 99)}} for each in self.able]}

    def ControllerGetCapabilities(self, _: Any) -> Any:
        return self.capabilities(controller=1, attach=2, snapshots=5, online=9, offline=9)

    def NodeGetCapabilities(self, _: Any) -> Any:
        return self.capabilities(stage=1, online=3, offline=3)

    def NodeGetInfo(self, _: Any) -> Any:
        return {"node_id": self.node, "max_volumes_per_node": 8, "accessible_topology": self.topology}

    def CreateVolume(self, request: Any) -> Any:
        handle, volumes = f"disk-{request.name}", self.state["volumes"]
        assert request.name and request.volume_capabilities[0].HasField("mount"), "incomplete"
        assert request.HasField("accessibility_requirements") == bool(self.topology), "wrong topology"
        if request.parameters != {"tier": "fast"}:
            raise Answer(Code.INVALID_ARGUMENT, "the tier must be fast")
        if handle not in volumes:
            if request.HasField("volume_content_source"):
                source = request.volume_content_source.snapshot.snapshot_id
                assert self.state["snapshots"].get(source), "the snapshot is not ready"
                run("cp", "--sparse=always", self.folder / source, self.folder / handle)
            else:
                run("truncate", "--size", request.capacity_range.required_bytes, self.folder / handle)
                run("mkfs.xfs", self.folder / handle)
            zones = [{"segments": dict(each.segments)} for each in request.accessibility_requirements.requisite]
            volumes[handle] = {"node": "", "zones": zones}
        zones = volumes[handle]["zones"]
        return {"volume": {"volume_id": handle, "volume_context": {"of": handle}, "accessible_topology": zones}}

    def DeleteVolume(self, request: Any) -> None:
        assert not self.state["volumes"].pop(request.volume_id, {}).get("node"), "still attached"
        (self.folder / request.volume_id).unlink(missing_ok=True)

    def ControllerPublishVolume(self, request: Any) -> Any:
        volume = self.volume(request.volume_id)
        assert "attach" in self.able and request.node_id == self.node, "not to be called"
        assert volume["node"] in ("", request.node_id), "attached elsewhere"
        assert not self.topology or self.topology in volume["zones"], "in another zone"
        volume["node"] = request.node_id
        return {"publish_context": {"at": request.node_id}}

    def ControllerUnpublishVolume(self, request: Any) -> None:
        volume = self.volume(request.volume_id)
        assert "attach" in self.able and request.node_id, "not to be called"
        if volume["node"] == request.node_id:
            assert is_free(self.folder / request.volume_id), "still mounted"
            volume["node"] = ""

    def ControllerExpandVolume(self, request: Any) -> Any:
        assert self.grows and ("online" in self.able or not self.volume(request.volume_id)["node"]), "cannot grow now"
        os.truncate(self.folder / request.volume_id, request.capacity_range.required_bytes)
        return {"node_expansion_required": True}

    def CreateSnapshot(self, request: Any) -> Any:
        """Ready at the second call."""
        assert "snapshots" in self.able and self.volume(request.source_volume_id), "not to be called"
        handle = f"snapshot-{request.name}"
        ready = self.state["snapshots"][handle] = handle in self.state["snapshots"]
        if not ready:
            run("cp", "--sparse=always", self.folder / request.source_volume_id, self.folder / handle)
        return {"snapshot": {"snapshot_id": handle, "ready_to_use": ready}}

    def DeleteSnapshot(self, request: Any) -> None:
        assert request.snapshot_id, "no snapshot id"
        self.state["snapshots"].pop(request.snapshot_id, None)
        (self.folder / request.snapshot_id).unlink(missing_ok=True)

    def NodeStageVolume(self, request: Any) -> None:
        if request.volume_id not in self.staged:
            self.mount(request.volume_id, request.staging_target_path)
            self.staged[request.volume_id] = request.staging_target_path

    def NodeUnstageVolume(self, request: Any) -> None:
        assert request.volume_id not in self.published, "still published"
        if self.staged.pop(request.volume_id, "") and os.path.ismount(request.staging_target_path):
            run("umount", request.staging_target_path)

    def NodePublishVolume(self, request: Any) -> None:
        assert self.staged.get(request.volume_id, "") == request.staging_target_path, "not staged"
        if request.volume_id not in self.published and not self.state.get("private_mounts"):
            Path(request.target_path).mkdir()
            if request.staging_target_path:
                run("mount", "--bind", request.staging_target_path, request.target_path)
            else:
                self.mount(request.volume_id, request.target_path)
            self.published[request.volume_id] = request.target_path

    def NodeUnpublishVolume(self, request: Any) -> None:
        if self.published.pop(request.volume_id, "") and os.path.ismount(request.target_path):
            run("umount", request.target_path)
            Path(request.target_path).rmdir()

    def NodeExpandVolume(self, request: Any) -> None:
        run("losetup", "--set-capacity", run("findmnt", "-no", "SOURCE", "--mountpoint", request.volume_path))
        run("xfs_growfs", request.volume_path)


def main(folder: str, socket: str, node: str, zone: str, *able: str) -> None:
    """Prints a line when it listens, and ends with its input."""
    driver, server = LoopDriver(Path(folder), node, zone, able), grpc.server(ThreadPoolExecutor(1))
    services = {"Identity": ("Probe", "Get"), "Controller": ("Controller", "Create", "Delete"), "Node": ("Node",)}
    for service, prefixes in services.items():
        if service.lower() in ("identity", *able):
            methods = [name for name in dir(driver) if name.startswith(prefixes)]
            handlers = {name: grpc.unary_unary_rpc_method_handler(partial(driver.answer, name)) for name in methods}
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(f"csi.v1.{service}", handlers)])
    server.add_insecure_port(f"unix:{socket}")
    server.start()
    os.write(1, b"listens\n")
    sys.stdin.read()
    server.stop(0).wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
