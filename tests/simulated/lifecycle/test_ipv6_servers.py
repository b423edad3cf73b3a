"""nginx is reloaded for a server that listens only on IPv6, and `deploy` warns of that server."""

from __future__ import annotations

import json

from runtime.runtime import Runtime
from tests.simulated.lifecycle.app import container, deploy, service
from tests.simulated.world.kernel.network import _Interfaces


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


def test_a_client_prefers_ipv6_after_a_new_policy_and_after_a_repair(one, monkeypatch):
    preferred, lost = [], []
    monkeypatch.setattr(_Interfaces, "prefer_ipv6", lambda _self, task_id, *_: preferred.append(task_id))
    monkeypatch.setattr(_Interfaces, "mend", lambda *_: [lost.pop()] if lost else [])
    deploy(one, web=service())
    container(one, "web").ipv6_only = True
    one.deploy(json.dumps({"name": "blog", "services": {"client": service()}}))
    one.poll(lambda: preferred, "the server is known")
    client = one.serving("blog/client")[0].meta.id
    assert client not in preferred

    policy = {"name": "open", "selects": {"app": "shop"}, "ingress": [{"from": [{"app": "blog"}]}]}
    (file := one.folder / "policy.yaml").write_text(json.dumps({"policies": [policy]}))
    one.fairway("network", "policy", "apply", str(file))
    one.poll(lambda: client in preferred, "the client prefers IPv6")
    lost.append("lost interface")
    one.poll(lambda: preferred.count(client) == 2, "its new interface does too", 600)
