"""Two real clusters are paired over a slow link, one of them behind 1:1 NAT."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab import images
from tests.system.cluster import COMMAND_SECONDS_MAX, Cluster
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

EU, US = "host-1", "host-2"
DELAY_MS = 40
APP = 'name: shop\nservices:\n  box: {image: "busybox:1", init: true, command: [sh, -c, "echo hello; sleep 1000"]}\n'

BUILT = (
    "name: made\nservices:\n  box: {build: {dockerfile_inline: FROM scratch}, init: true, command: [sleep, '999']}\n"
)
BUILDER = """#!/bin/sh
[ "$1" != save ] || exec cat {}
while [ $# -gt 0 ]; do [ "$1" != --iidfile ] || echo built >"$2"; shift; done
"""


def test_pairing_calls_and_removal(tmp_path: Path) -> None:
    with make_lab(sites="eu/fra=public,us/nyc=nat", delay_ms=DELAY_MS) as lab:
        both = Cluster(lab, tmp_path)
        environment = os.environ | {"FAIRWAY_SOCKET": str(lab.socket(EU)), "FAIRWAY_CONFIG": str(tmp_path / "none")}
        through_eu = [sys.executable, "-m", "tests.in_region", "us"]

        def in_us(*arguments: str, text: str = "") -> str:
            command, limit_s = [*through_eu, *arguments], COMMAND_SECONDS_MAX
            done = subprocess.run(command, env=environment, input=text, capture_output=True, text=True, timeout=limit_s)
            return done.stdout + done.stderr

        def wait_state(host: str, region: str, state: str) -> None:
            both.wait(lambda: both.json("region", "show", region, host=host)["state"] == state, f"{region} is {state}")

        public = lab.public_address(US)
        token = both.fairway("region", "invite", "-q", host=EU).stdout
        joined = both.fairway("region", "join", token, "--role", "developer", "--address", public, host=US)
        assert "Paired us with eu" in joined.stdout and "has not reached" not in joined.stderr
        both.wait(lambda: both.json("region", "show", "us")["round_trip_ms"] >= DELAY_MS * 0.9, "it is measured")
        assert f"{public}:7443" in both.fairway("region", "show", "us").stdout

        (tmp_path / "compose.yaml").write_text(APP)
        assert "busybox:1" in in_us("image", "load", str(images.build("busybox")))
        assert "Deployed shop" in in_us("deploy", str(tmp_path / "compose.yaml"), "--settle", "0s")
        assert not both.json("ls", host=EU)
        assert in_us("exec", "-i", "shop/box", "--", "cat", text="there and back") == "there and back"
        assert "region/eu:local/root" in both.fairway("audit", host=US).stdout
        assert "lacks the right 'admin'" in in_us("token", "create")

        both.fairway("image", "load", str(images.build("busybox")), "--regions", "all", host=EU)
        (tmp_path / "compose.us.yaml").write_text("services: {box: {scale: 2}}\n")
        waves = ["deploy", str(tmp_path / "compose.yaml"), "--regions", "eu,us", "--settle", "0s"]
        assert "Regions: eu deployed, us deployed." in both.fairway(*waves, host=EU).stdout
        assert [task["region"] for task in both.json("ps", "--regions", "all", host=EU)] == ["eu", "us", "us"]
        command = [sys.executable, "-m", "cli.main", "logs", "-f", "shop", "--regions", "all"]
        with subprocess.Popen(["timeout", "30", *command], env=environment, stdout=subprocess.PIPE) as stream:
            lines = sorted(stream.stdout.readline() for _ in range(3))
            stream.terminate()
        assert lines == [b"eu: box.1 | hello\n", b"us: box.1 | hello\n", b"us: box.2 | hello\n"]
        builder = tmp_path / "podman"  # a stand-in, which gives busybox
        builder.write_text(BUILDER.format(images.build("busybox")))
        builder.chmod(0o755)
        (tmp_path / "made.yaml").write_text(BUILT)
        made = ["deploy", str(tmp_path / "made.yaml"), "--regions", "all", "--builder", str(builder), "--settle", "0s"]
        assert "Regions: eu deployed, us deployed." in both.fairway(*made, host=EU).stdout

        lab.cut("nyc")
        assert "region us does not answer" in both.fairway("ps", host=EU).stderr
        assert "region us does not answer" in in_us("ls")
        wait_state(EU, "us", "silent")
        both.fairway("auth", "rotate-ca", host=US)
        lab.heal()
        wait_state(EU, "us", "answering")

        command = [*through_eu, "exec", "shop/box", "--", "sh", "-c", "echo open; sleep 1000"]
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as stream:
            try:
                assert stream.stdout.readline() == b"open\n"
                both.fairway("region", "rm", "eu", host=US)
                assert stream.wait(COMMAND_SECONDS_MAX)
            finally:
                stream.kill()
        wait_state(EU, "us", "refusing")
        for host in (EU, US):
            assert "Traceback" not in lab.run_in(host, ["cat", "/var/log/fairway/fairwayd.log"]).stdout
