"""Each refusal names its cause and leaves the cluster as it was. tests/system has those that need real parts."""

from __future__ import annotations

import pytest

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

SITE = "name: {name}\nservices:\n  web:\n    image: static-web:1\n    {line}\n"
LISTED = (objects.App, objects.Service, objects.Task, objects.Node, objects.Image, objects.JoinToken)


def refused(cluster: Cluster, *arguments: str, host: Host | None = None) -> str:
    """Returns the error of a command that must fail without adding or removing anything."""

    def listing() -> set[str]:
        return {stored.meta.id for kind in LISTED for stored in cluster.store.table(kind)}

    before = listing()
    done = cluster.fairway(*arguments, host=host, ok=False)
    assert done.returncode != 0 and "Traceback" not in done.stderr
    assert listing() == before
    return done.stderr


def refused_deploy(cluster: Cluster, line: str) -> str:
    path = cluster.folder / "bad.yaml"
    path.write_text(SITE.format(name="bad", line=line))
    return refused(cluster, "deploy", str(path))


def refused_join(cluster: Cluster, token: str, name: str = "newcomer") -> str:
    newcomer = cluster.new_host()
    cluster.poll(lambda: cluster.fairway("status", "-o", "json", host=newcomer, ok=False).stdout, "its daemon answers")
    error = refused(cluster, "join", cluster["host-1"].address, "--token", token, "--name", name, host=newcomer)
    assert cluster.json("status", host=newcomer)["host"]["phase"] == "new"
    return error


def create_token(cluster: Cluster, *options: str) -> dict:
    return cluster.json("token", "create", "--role", "worker", *options)


def pending_reason(cluster: Cluster, line: str) -> str:
    """Deploys a task that cannot run, and returns the reason that `ps` and `show` both give."""
    cluster.load_image()
    cluster.deploy(SITE.format(name="site", line=line), "--detach")
    cluster.wait_stored(lambda: any(task.status.message for task in cluster.tasks("site/web")), "it has a reason")
    (task,) = cluster.json("ps", "site/web")
    reason = task["status"]["message"]
    assert task["status"]["state"] == "pending"
    assert reason in "; ".join(cluster.json("show", "site/web")["pending_reasons"])
    assert reason in cluster.fairway("ps", "site").stdout
    return reason


def test_a_published_port_that_is_taken_is_refused(single: Cluster) -> None:
    single.load_image()
    single.deploy(SITE.format(name="first", line="ports: ['8099:8000']"))
    error = refused_deploy(single, "ports: ['8099:8000']")
    assert "8099" in error and "first" in error


def test_an_unknown_key_is_refused_by_name_file_and_line(single: Cluster) -> None:
    error = refused_deploy(single, "imag: typo")
    assert "imag" in error and f"{single.folder}/bad.yaml:5" in error


def test_a_key_that_fairway_lacks_is_refused_with_what_to_do(single: Cluster) -> None:
    error = refused_deploy(single, "volumes_from: [db]")
    assert "list the volumes in volumes" in error and f"{single.folder}/bad.yaml:5" in error


def test_a_bind_mount_that_no_host_allows_is_refused(cluster: Cluster, image: None) -> None:
    error = refused_deploy(cluster, "volumes: ['/etc:/host-etc:ro']")
    assert "fairway allow mount /etc --read-only --app bad --host " in error


def test_an_archive_that_does_not_exist_is_named(single: Cluster) -> None:
    assert "/nowhere.tar" in refused(single, "image", "load", "/nowhere.tar")


def test_a_node_name_that_is_taken_is_refused(single: Cluster) -> None:
    error = refused_join(single, create_token(single)["text"], name="host-1")
    assert "host-1" in error and "already" in error


def test_an_expired_token_is_refused(single: Cluster) -> None:
    token = create_token(single, "--valid", "1s")
    single.poll(lambda: "expired" in single.fairway("token", "ls").stdout, "the token has expired")
    assert "expired" in refused_join(single, token["text"])


def test_a_revoked_token_is_refused(single: Cluster) -> None:
    token = create_token(single)
    single.fairway("token", "revoke", token["token"]["meta"]["id"])
    assert "revoked" in refused_join(single, token["text"])


@pytest.mark.parametrize("text", ["nonsense", "fw1.", ""])
def test_what_is_no_token_is_refused(single: Cluster, text: str) -> None:
    assert "token" in refused_join(single, text)


def test_a_host_of_a_cluster_cannot_join_again(single: Cluster) -> None:
    assert "belongs to" in refused(single, "join", single["host-1"].address, "--token", "nonsense")


def test_more_memory_than_any_host_has_is_said_with_amounts(single: Cluster) -> None:
    reason = pending_reason(single, "deploy: {resources: {reservations: {memory: 100g}}}")
    assert "memory" in reason and "100 GiB" in reason and "8 GiB" in reason


def test_a_constraint_that_no_host_meets_is_said(single: Cluster) -> None:
    assert "disk" in pending_reason(single, "deploy: {placement: {constraints: [node.labels.disk == ssd]}}")
