"""Which AppArmor profile containers have. The kernels of test machines may lack AppArmor: its parser reads ours."""

from __future__ import annotations

import re
import subprocess
from fnmatch import fnmatchcase
from typing import Any

import pytest

from proto.objects_pb2 import ContainerSpec, Resources
from runtime import features
from runtime.cgroups import CgroupHost
from runtime.errors import InvalidRequest
from runtime.images.users import ProcessUser
from runtime.model import ContainerRequest, ImageConfig, LoadedImage, RuntimeSettings
from runtime.oci import apparmor, build
from runtime.oci.build import HostFacts
from runtime.oci.process import for_exec
from runtime.runtime import Runtime
from tests.runtime.conftest import drive, output_of, request_for

IMAGE = ImageConfig("amd64", "linux", (), ("/entry",))
ROOT = ProcessUser(0, 0, (0,), "/root")


def process(spec: ContainerSpec, *, confined: bool = True, kernel: bool = True) -> dict[str, Any]:
    default = apparmor.PROFILE if kernel else ""
    cgroup = CgroupHost("v2", ("memory",), swap_accounting=True)
    host = HostFacts("amd64", cgroup, "/fairway", apparmor=kernel, apparmor_default=default)
    request = ContainerRequest("0123456789abcdef", "sha256:0", spec, Resources(), confined=confined)
    made: dict[str, Any] = build.build(request, IMAGE, ROOT, host)["process"]
    return made


@pytest.mark.root
def test_the_parser_takes_the_profile() -> None:
    command = [apparmor.PARSER, "--skip-kernel-load", "--skip-cache"]
    done = subprocess.run(command, input=apparmor.TEXT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("spec", "profile"),
    [
        (ContainerSpec(), apparmor.PROFILE),
        (ContainerSpec(cap_add=["SYS_ADMIN"]), apparmor.PROFILE),
        (ContainerSpec(apparmor_profile="mine"), "mine"),
        (ContainerSpec(apparmor_profile="unconfined"), "unconfined"),
        (ContainerSpec(privileged=True), None),
    ],
)
def test_a_container_is_confined_unless_it_says_otherwise(spec: ContainerSpec, profile: str | None) -> None:
    first = process(spec)
    assert first.get("apparmorProfile") == profile
    assert for_exec(first, ["sh"], {}, None, "", tty=False).get("apparmorProfile") == profile


@pytest.mark.parametrize("rule", ["signal (send)", "ptrace (read, trace)"])
def test_the_rules_cover_the_stacked_label_that_ubuntu_gives_to_exec(rule: str) -> None:
    peers = re.findall(rf"(?m)^ *{re.escape(rule)} peer=(\S+),$", apparmor.TEXT)
    labels = (apparmor.PROFILE, f"{apparmor.PROFILE}//&unconfined", "unconfined")
    assert [any(fnmatchcase(label, peer) for peer in peers) for label in labels] == [True, True, False]


def test_a_cluster_or_kernel_without_it_starts_containers_all_the_same() -> None:
    assert "apparmorProfile" not in process(ContainerSpec(), confined=False)
    for name in ("", "unconfined"):
        assert "apparmorProfile" not in process(ContainerSpec(apparmor_profile=name), kernel=False)
    with pytest.raises(InvalidRequest, match="this host has no AppArmor"):
        process(ContainerSpec(apparmor_profile="mine"), kernel=False)


@pytest.mark.root
@pytest.mark.skipif(not features.has_apparmor(), reason="the kernel has no AppArmor")
def test_only_an_unconfined_container_mounts_file_systems(settings: RuntimeSettings, image: LoadedImage) -> None:
    script = "cat /proc/self/attr/current; mkdir /m && mount -t tmpfs none /m 2>/dev/null && echo mounted; true"

    async def body(runtime: Runtime) -> None:
        for name, words in (("", f"{apparmor.PROFILE} (enforce)"), ("unconfined", "unconfined\nmounted")):
            spec = ContainerSpec(cap_add=["SYS_ADMIN"], apparmor_profile=name)
            request = request_for(image, "sh", "-c", script, spec=spec, confined=True)
            assert await output_of(runtime, request) == (0, words)

    drive(settings, body)
