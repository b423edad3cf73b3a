"""A person and a pipeline log in to a real host, at npm's oidc-provider on that host's loopback."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlencode

import pytest

from connection.oidc import sessions
from proto.oidc_api_pb2 import StoredLogin
from tests.system.cluster import ROOT, Cluster
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

MODULES = ROOT / ".cache/oidc-provider"  # installed by ./run
HOST = "host-1"
RULES = (
    "devs --provider corp --group shop-devs --role viewer",
    "ci --provider github --repository acme/shop --branch main --role deployer",
)


def test_a_person_and_a_pipeline_log_in(tmp_path):
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(make_lab(1))
        admin, config = Cluster(lab, tmp_path), tmp_path / "laptop"

        def start(*command, **variables):
            """In the host's network, with the files of this machine."""
            environment = {"PATH": os.environ["PATH"], "FAIRWAY_CONFIG": str(config), **variables}
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            entered = ["nsenter", f"--net=/proc/{lab.process_ids(HOST)['fairwayd']}/ns/net", *command]
            process = stack.enter_context(subprocess.Popen(entered, env=environment, cwd=ROOT, **pipes))
            stack.callback(process.kill)
            return process

        def fairway(*arguments, **variables):
            return start(sys.executable, "-m", "cli.main", *arguments, **variables)

        def ended(process, code=0):
            said = process.communicate(timeout=120)[0]
            assert process.returncode == code, said
            return said

        def get(path, *options, **query):
            return ended(start("curl", "-sS", *options, f"{issuer}{path}?{urlencode(query)}"))

        provider = start("node", str(Path(__file__).with_name("partner") / "provider.mjs"), str(MODULES))
        issuer = next(line for line in provider.stdout if line.startswith("issuer ")).split()[1]
        settings = ["--issuer", f"{issuer}/", "--client-id", "fairway", "--client-secret-file", "-", "-q"]
        link = admin.fairway(
            "auth", "provider", "create", "corp", *settings, text_in="a secret+with/odd:characters\r\n"
        )
        github = admin.json("auth", "provider", "create", "github", "--type", "github", "--issuer", issuer)
        for rule in RULES:
            admin.fairway("auth", "rule", "create", *rule.split())

        login = fairway("auth", "login", link.stdout.strip(), "--name", "work")
        assert "Success" in get("/browser", url=re.search(r"http\S+", login.stdout.readline())[0], login="anna")
        assert "You are login/anna@corp: viewer" in ended(login)
        for _ in range(2):
            stored = StoredLogin.FromString((config / "work" / sessions.FILE).read_bytes())
            stored.refresh_unix_ms = 0
            (config / "work" / sessions.FILE).write_bytes(stored.SerializeToString())
            for each in [fairway("auth", "whoami", "-q") for _ in range(2)]:
                assert ended(each) == "login/anna@corp\n"
        ended(fairway("auth", "logout"))
        assert get("/seen") == "device_code refresh_token refresh_token revoked"

        job = {
            "FAIRWAY_LOGIN": github["link"],
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{issuer}/actions?api-version=2.0",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "of-the-job",
        }
        assert ended(fairway("auth", "whoami", "-q", **job)) == "pipeline/acme-shop-main@github\n"
        other = json.loads(get("/actions", "-H", "Authorization: Bearer of-the-job", audience="fairway:other"))["value"]
        assert "this cluster expects" in ended(fairway("ls", **job, FAIRWAY_ID_TOKEN=other), 1)
        log = lab.run_in(HOST, ["grep", "-rlsF", "odd:characters", "/var/lib/fairway", "/var/log/fairway"], check=False)
        assert not log.stdout
