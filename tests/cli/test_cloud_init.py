"""The printed cloud-init file is valid, and the daemon reads what it writes."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from cli.cloud_init import cloud_config, install_steps
from connection.failure import CommandFailed
from daemon.node.config.file import load
from lab.debian_packages import unpack_packages

ADDRESSES = ("lan", "[fd00::1]:7445", """exec:/opt/größe --tag "a: b" '#c\\d'""")
PACKAGE = f"http://mirror.test/fairway.deb?a=1&b='$(x)'#sha256={'0' * 64}"
# What `cloud-init schema` imports. The packages are only unpacked, so none of their services is enabled.
LIBRARIES = (
    "attr certifi chardet charset-normalizer configobj idna jinja2 json-pointer jsonpatch jsonschema markupsafe "
    "netifaces oauthlib pyrsistent requests serial six urllib3 yaml"
)


def printed(package: str = "") -> str:
    return cloud_config("TOKEN", ADDRESSES, install_steps(package) if package else [], voter=True, expires="tomorrow")


def test_the_daemon_reads_what_the_file_writes(tmp_path: Path) -> None:
    document = YAML(typ="safe").load(printed(PACKAGE))
    settings, token = document["write_files"]
    (tmp_path / "settings").write_text(settings["content"], "utf-8")
    join = load(tmp_path / "settings").join
    assert (join.addresses, join.announce) == (ADDRESSES, True)
    assert token == {"path": str(join.token_file), "permissions": "0600", "content": "TOKEN\n"}
    assert "sha256sum -c &&" in document["runcmd"][0]


@pytest.mark.parametrize(
    "package", ["", "fairway.deb", "http://a.test/f.deb", "https://a.test/f#sha256=1", "https://a\nb"]
)
def test_a_package_that_cannot_be_trusted_is_refused(package: str) -> None:
    with pytest.raises(CommandFailed):
        install_steps(package)


@pytest.mark.root
@pytest.mark.release
@pytest.mark.parametrize(
    ("text", "valid"),
    [(printed(), True), (printed(PACKAGE), True), (printed().replace("permissions", "mode"), False)],
    ids=["image", "package", "spoilt"],
)
def test_cloud_init_accepts_it(tmp_path: Path, text: str, valid: bool) -> None:
    tree = unpack_packages(
        "cloud-init", ["cloud-init", "libyaml-0-2", *(f"python3-{n}" for n in LIBRARIES.split())], False
    )
    (tmp_path / "user-data").write_text(text, "utf-8")
    command = ["/usr/bin/python3", tree / "usr/bin/cloud-init", "schema", "--config-file", tmp_path / "user-data"]
    environment = {"PYTHONPATH": str(tree / "usr/lib/python3/dist-packages"), "PATH": "/usr/bin"}
    done = subprocess.run(["unshare", "--net", *command], env=environment, capture_output=True, text=True, timeout=60)
    assert ("Valid cloud-config" in done.stdout, done.returncode == 0) == (valid, valid), done.stdout + done.stderr
