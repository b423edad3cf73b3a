"""A run can be cancelled and read by its number, and a schedule can be held."""

from __future__ import annotations

from tests.simulated.releases.apps import compose, service
from tests.simulated.releases.witness import scheduled


def test_a_cancelled_run_is_not_tried_again_and_keeps_its_log(cluster):
    for release in (1, 2):
        cluster.deploy(compose({"send": scheduled(release, "echo mail $$RELEASE; sleep 600", "0 3 1 1 *")}))
        cluster.fairway("trigger", "-d", "shop/send")
        cluster.wait_serving("shop/send", 1)
        assert "no run 7" in cluster.fairway("cancel", "shop/send", "--run", "7", ok=False).stderr
        assert f"cancelled run {release}" in cluster.fairway("cancel", "shop/send").stdout
        cluster.sleep(30)
        assert len(cluster.tasks("shop/send")) == release and not cluster.serving("shop/send")
    for run, text in (("1", "mail 1"), ("last", "mail 2")):
        assert cluster.fairway("logs", "shop/send", "--run", run).stdout == f"send.1 | {text}\n"
    assert "are: 1, 2" in cluster.fairway("logs", "shop/send", "--run", "3", ok=False).stderr


def test_a_paused_schedule_outlasts_a_deploy(cluster):
    cluster.deploy(compose({"send": scheduled(1)}))
    cluster.fairway("service", "pause", "shop/send")
    count = cluster.service("shop/send").run_count
    assert "fairway service resume shop/send" in cluster.deploy(compose({"send": scheduled(2)})).stdout
    cluster.sleep(130)
    assert "(1 paused)" in cluster.fairway("ls").stdout
    assert cluster.service("shop/send").run_count == count
    cluster.fairway("service", "resume", "shop/send")
    cluster.sleep(60)
    assert cluster.service("shop/send").run_count == count + 1


def test_a_server_cannot_be_cancelled(cluster):
    cluster.deploy(compose({"web": service(1)}))
    name = cluster.fairway("run", "--detach", "shop/web", "--", "sleep", "300").stdout.strip()
    cluster.wait_serving(name, 1)
    assert f"you can cancel {name}" in cluster.fairway("cancel", "shop/web", ok=False).stderr
