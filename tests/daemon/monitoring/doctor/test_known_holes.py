"""Which versions of runc and containerd `fairway doctor` warns of."""

from __future__ import annotations

import pytest

from daemon.node.host.vulnerabilities import known_vulnerabilities
from proto.doctor_pb2 import FINDING_LEVEL_WARNING

DEBIAN_RUNC = "runc version 1.1.5+ds1\ncommit: 1.1.5+ds1-1+deb12u1\nspec: 1.0.2-dev\n"
DEBIAN_CONTAINERD = "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1"


@pytest.mark.parametrize(
    ("program", "said", "names"),
    [
        ("runc", DEBIAN_RUNC, ["CVE-2025-31133"]),
        ("runc", "runc version 1.1.5+ds1\ncommit: 1.1.5+ds1-1\n", ["CVE-2025-31133", "CVE-2024-21626"]),
        ("runc", "runc version 1.2.7", ["CVE-2025-31133"]),
        ("runc", "runc version 1.2.8", []),
        ("runc", "runc version 1.3.2", ["CVE-2025-31133"]),
        ("runc", "runc version 1.3.3", []),
        ("runc", "runc version 1.5.0", []),
        ("containerd", "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u3", []),
        (
            "containerd",
            "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u1",
            ["CVE-2024-25621"],
        ),
        ("containerd", "containerd containerd.io 1.7.28 b98a3aa", ["CVE-2024-25621"]),
        ("containerd", "containerd github.com/containerd/containerd/v2 v2.1.5 fcd43222", []),
        ("containerd", "containerd github.com/containerd/containerd/v2 v2.3.0 fcd43222", []),
        ("containerd", "containerd github.com/containerd/containerd 1.7.24~ds1 1.7.24~ds1-6+deb13u1", []),
        ("containerd", "containerd github.com/containerd/containerd 1.7.24~ds1 1.7.24~ds1-6", ["CVE-2024-25621"]),
        ("runc", "", []),
        ("runc", "no version at all", []),
    ],
)
def test_known_holes_are_named(program: str, said: str, names: list[str]) -> None:
    found = known_vulnerabilities(program, said)
    assert [each.level for each in found] == [FINDING_LEVEL_WARNING] * bool(names)
    for name in ("CVE-2025-31133", "CVE-2024-21626", "CVE-2024-25621"):
        assert (name in "".join(each.message for each in found)) == (name in names)
