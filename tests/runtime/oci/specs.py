"""Builds OCI specifications."""

from __future__ import annotations

from typing import Any

from proto.objects_pb2 import ContainerSpec, Resources
from runtime.cgroups import CgroupHost
from runtime.images.users import ProcessUser
from runtime.model import ContainerRequest, ImageConfig
from runtime.oci import build as oci_spec
from runtime.oci.build import HostFacts

V2 = CgroupHost("v2", ("cpu", "cpuset", "memory", "pids"), swap_accounting=True)
IMAGE = ImageConfig(
    "amd64", "linux", (), ("/entry",), ("serve",), ("PATH=/p", "A=image", "B=image"), stop_signal="SIGQUIT"
)


def built(
    spec: ContainerSpec | None = None, resources: Resources | None = None, host: CgroupHost = V2, **more: Any
) -> dict[str, Any]:
    user = more.pop("user", ProcessUser(0, 0, (0,), "/root"))
    init = more.pop("init_path", None)
    request = ContainerRequest(
        "0123456789abcdef", "sha256:0", spec or ContainerSpec(), resources or Resources(), **more
    )
    return oci_spec.build(request, IMAGE, user, HostFacts("amd64", host, "/fairway/", init_path=init))


def mount(spec: dict[str, Any], target: str) -> dict[str, Any]:
    (found,) = [entry for entry in spec["mounts"] if entry["destination"] == target]
    return dict(found)
