"""nginx is reloaded for a server that listens only on IPv6, and `deploy` warns of that server."""

from __future__ import annotations

import json

from runtime.runtime import Runtime
from tests.simulated.lifecycle.app import container, deploy, service


def test_nginx_is_reloaded_only_if_it_started_before_the_server_was_known(one, monkeypatch):
    reloads = []

    async def run_check(_runtime, task_id, _command, _timeout_ms):
        reloads.append(task_id)
        return (1, b"no process id yet") if len(reloads) == 1 else (0, b"")

    monkeypatch.setattr(Runtime, "run_check", run_check)
    one.load_image("nginx:1")
    services = {"front": service(image="nginx:1", ports=["8000:8000"]), "web": service()}
    assert "IPv6" not in deploy(one, **services).stderr
    one.sleep(30)
    assert not reloads

    container(one, "web").ipv6_only = True
    one.poll(lambda: len(reloads) == 2, "nginx is reloaded at the second try")
    assert "web listens only on IPv6" in deploy(one, **services).stderr
    container(one, "front").kill()
    container(one, "front")
    one.sleep(30)
    assert len(reloads) == 2

    file = {"name": "shop", "services": services, "networks": {"default": {"enable_ipv6": True}}}
    assert "IPv6" not in one.deploy(json.dumps(file), "--settle", "0s").stderr
