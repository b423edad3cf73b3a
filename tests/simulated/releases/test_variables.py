"""Variables are encrypted wherever they are stored, and can come from secrets."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from daemon.node.identity.authority import cluster_of
from daemon.operations.join import initialise
from proto.objects_pb2 import TaskFile
from proto.rules.levels import FEATURE_LEVEL, RELEASES_LEVEL
from raft.erasing import SPREAD_SECONDS
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.backups import add_target
from tests.simulated.releases.apps import compose, service, states, task_ids, variables
from tests.simulated.rotation.rotating import rotate
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel import system

MARKER = "marker-5f3a9c"
WEB = "shop/web"


def marked(version: int) -> str:
    own = {"environment": {"PLAIN": f"{MARKER}-{version}"}}
    return compose({"web": service(1, "sleep infinity", **own, post_start=[{"command": ["true"], **own}])})


def places_with_marker(cluster: Cluster) -> Iterator[str]:
    cluster.simulation.sleep(15)  # for the hosts to write their files
    yield from (table for table, stored in cluster.store.objects() if MARKER.encode() in stored.SerializeToString())
    for host in cluster.hosts:
        files = (each for each in host.config.host.state_folder.rglob("*") if each.is_file())
        yield from (f"{host.name}: {each.name}" for each in files if MARKER.encode() in each.read_bytes())


def test_a_value_is_stored_nowhere_and_reaches_tasks_and_deployers(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(marked(1))
    cluster.deploy(marked(2))
    assert "1 unchanged" in cluster.deploy(marked(2)).stdout
    cluster.fairway("run", "-d", "-e", f"MORE={MARKER}", WEB, "--", "sleep", "100")
    wanted = {f"MORE={MARKER}", f"PLAIN={MARKER}-2"}
    cluster.wait(
        lambda: any(wanted <= set(each.process["env"]) for host in cluster.hosts for each in host.containerd.running()),
        "the one-off task has both variables",
    )
    assert not list(places_with_marker(cluster))
    assert variables(cluster, WEB)[0]["PLAIN"] == f"{MARKER}-2"
    for command in (("inspect", WEB), ("ps", "-o", "json"), ("service", "history", WEB, "-o", "json")):
        assert MARKER in cluster.fairway(*command).stdout
        assert MARKER not in add_account(cluster, f"v{len(command)}", grant("viewer")).fairway(*command).stdout
    assert "environment PLAIN changed" in cluster.fairway("service", "history", WEB).stdout


def test_a_host_that_restarts_alone_still_knows_the_variables(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    cluster.load_image()
    keys = {"deploy": {"placement": {"constraints": [f"node.hostname == {worker.name}"]}}}
    cluster.deploy(compose({"web": service(MARKER, **keys, **{"x-fairway": {"on_disconnect": "keep"}})}))
    cluster.simulation.sleep(5)
    voter.cut_power()
    worker.cut_power()
    worker.power_on()
    cluster.wait(worker.containerd.running, "its task starts without a leader", 120)
    assert f"RELEASE={MARKER}" in worker.containerd.running()[0].process["env"]


def test_a_new_cluster_key_replaces_no_task_and_keeps_the_releases(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()
    cluster.load_image()
    cluster.deploy(marked(1))
    cluster.deploy(marked(2))
    tasks, sealed = task_ids(cluster, WEB), cluster.service(WEB).spec.container.sealed_environment
    rotate(cluster, key=True)
    assert not any(sealed in stored.SerializeToString() for _, stored in cluster.store.objects())
    assert "1 unchanged" in cluster.deploy(marked(2)).stdout
    assert task_ids(cluster, WEB) == tasks
    cluster.fairway("rollback", "shop")
    assert variables(cluster, WEB)[0]["PLAIN"] == f"{MARKER}-1"


def test_an_upgrade_encrypts_what_is_stored_and_replaces_no_task(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (system, initialise):
        monkeypatch.setattr(module, "FEATURE_LEVEL", RELEASES_LEVEL - 1)
    cluster = make_cluster()
    cluster.load_image()
    cluster.deploy(marked(1))
    cluster.deploy(marked(2))
    assert {"services", "task_revisions"} < set(places_with_marker(cluster))
    assert "need feature level" in cluster.fairway("rollback", "shop", ok=False).stderr
    tasks = task_ids(cluster, WEB)

    for host in cluster.hosts:
        host.kernel.system.feature_level = FEATURE_LEVEL
    cluster.wait_stored(lambda: cluster_of(cluster.store).variables_encrypted, "the variables are sealed", 180)
    cluster.sleep(SPREAD_SECONDS)  # each voter erases at a time of its own
    assert not list(places_with_marker(cluster))
    assert task_ids(cluster, WEB) == tasks
    cluster.deploy(marked(3))
    assert states(cluster) == [(2, "done", 0), (1, "done", 0)]
    cluster.fairway("rollback", "shop")
    assert variables(cluster, WEB)[0]["PLAIN"] == f"{MARKER}-2"


def from_secret(secret: dict[str, object], release: int = 1) -> str:
    web = service(release, volumes=["data:/data"], **{"x-fairway": {"secret_environment": {"PASSWORD": "db"}}})
    return compose({"web": web}, volumes={"data": {}}, secrets={"db": secret})


def password(cluster: Cluster) -> str:
    return variables(cluster, WEB)[0]["PASSWORD"]


@pytest.mark.parametrize("saved", ["{}", "{}\n", "\ufeff{}\r\n"], ids=["bare", "line", "windows"])
def test_a_variable_from_a_secret_is_shown_nowhere(cluster: Cluster, saved: str) -> None:
    (file := cluster.folder / "db.txt").write_text(saved.format(MARKER), newline="")
    cluster.deploy(from_secret({"file": "db.txt"}))
    assert password(cluster) == MARKER
    assert "1 unchanged" in cluster.deploy(from_secret({"file": "db.txt"})).stdout
    file.write_text(f"{MARKER}-2")
    plan = cluster.fairway("plan", str(cluster.folder / "compose.yaml")).stdout
    assert "secret shop_db: version 1 -> 2" in plan
    others = (("inspect", WEB), ("ps", "-o", "json"), ("events",), ("audit",), ("history", "shop", "-o", "json"))
    assert MARKER not in plan + "".join(cluster.fairway(*each).stdout for each in others)
    assert not list(places_with_marker(cluster))


def test_a_secret_can_be_part_of_a_value(cluster: Cluster) -> None:
    def files(*values: str) -> str:
        web = service(1, **{"x-fairway": {"secret_environment": list(values)}})
        return compose({"web": web}, secrets={"db": {"file": "db.txt"}})

    (cluster.folder / "db.txt").write_text("p@ss/word\n")
    cluster.deploy(files("URL=postgres://shop:{db}@db/shop?sslmode=disable", 'JSON={"password": "{db}"}'))
    (found,) = variables(cluster, WEB)
    assert found["URL"] == "postgres://shop:p%40ss%2Fword@db/shop?sslmode=disable"
    assert found["JSON"] == '{"password": "p@ss/word"}'
    cluster.deploy(files("URL=postgres://shop:{db}@replica/shop", 'JSON={"password": "{db}"}'))
    assert variables(cluster, WEB)[0]["URL"] == "postgres://shop:p%40ss%2Fword@replica/shop"
    assert "names several secrets" in cluster.deploy(files("URL={db}:{db}"), ok=False).stderr


@pytest.mark.parametrize(("content", "reason"), [(MARKER.encode("utf-16"), "not text in UTF-8"), (b"\n", "empty")])
def test_a_secret_that_is_no_text_fails_the_task_with_the_reason(cluster: Cluster, content: bytes, reason: str) -> None:
    (cluster.folder / "db.txt").write_bytes(content)
    failed = cluster.deploy(from_secret({"file": "db.txt"}), ok=False)
    assert f"cannot be the value of PASSWORD: it is {reason}" in failed.stderr


def test_a_generated_secret_lives_as_long_as_the_volumes(cluster: Cluster) -> None:
    generated = {"x-fairway": {"generate": True}}
    cluster.deploy(from_secret(generated))
    first = password(cluster)
    assert len(first) == 32 and "1 unchanged" in cluster.deploy(from_secret(generated)).stdout
    cluster.fairway("down", str(cluster.folder / "compose.yaml"))
    cluster.simulation.sleep(60)
    cluster.deploy(from_secret(generated, 2))
    assert password(cluster) == first

    assert "did you mean shop_db?" in cluster.fairway("secret", "rotate", "db", "-", stdin="chosen", ok=False).stderr
    cluster.fairway("secret", "rotate", "shop_db", "-", stdin="chosen")
    cluster.deploy(from_secret(generated, 3))
    cluster.fairway("rollback", "shop")
    assert password(cluster) == "chosen"
    cluster.fairway("down", str(cluster.folder / "compose.yaml"))
    cluster.fairway("volume", "rm", "shop/data")
    cluster.poll(lambda: not cluster.json("secret", "ls"), "it follows the volume to the trash")
    cluster.fairway("trash", "rm", cluster.fairway("trash", "ls", "-q").stdout.strip())
    cluster.wait_stored(lambda: not len(cluster.store.table(TaskFile)), "it goes with the last volume")


def test_an_app_moves_into_a_tenant_and_its_generated_secret_is_not_lost(cluster: Cluster) -> None:
    file = str(cluster.folder / "compose.yaml")
    cluster.deploy(from_secret({"x-fairway": {"generate": True}}))
    first = password(cluster)
    cluster.fairway("tenant", "create", "docs")
    cluster.fairway("down", file)
    cluster.fairway("deploy", file, "--detach", "--pull", "never", "--tenant", "docs")
    cluster.fairway("down", file, "--tenant", "docs")  # its volume stays
    cluster.fairway("volume", "rm", "shop/data")
    cluster.simulation.sleep(60)
    cluster.deploy(from_secret({"external": True, "name": "shop_db"}))
    assert password(cluster) == first
    cluster.fairway("down", file)
    cluster.fairway("secret", "rm", "shop_db")


def test_a_secret_that_is_generated_from_now_on_keeps_its_value(cluster: Cluster) -> None:
    (cluster.folder / "db.txt").write_text("known to the database")
    cluster.deploy(from_secret({"file": "db.txt"}))
    assert "1 unchanged" in cluster.deploy(from_secret({"x-fairway": {"generate": True}})).stdout
    assert [each.generated for each in cluster.store.table(TaskFile)] == [True]


def test_a_file_cannot_replace_a_generated_value_unnoticed(cluster: Cluster) -> None:
    cluster.deploy(from_secret({"x-fairway": {"generate": True}}))
    (cluster.folder / "db.txt").write_text("chosen")
    assert "its value would be lost" in cluster.deploy(from_secret({"file": "db.txt"}), ok=False).stderr
    cluster.fairway("secret", "rotate", "shop_db", str(cluster.folder / "db.txt"))
    cluster.deploy(from_secret({"file": "db.txt"}))
    assert password(cluster) == "chosen"


def test_a_generated_secret_outlives_an_app_with_an_external_volume(cluster: Cluster) -> None:
    cluster.fairway("volume", "create", "shared")
    app = json.loads(from_secret({"x-fairway": {"generate": True}})) | {
        "volumes": {"data": {"external": True, "name": "shared"}}
    }
    cluster.deploy(json.dumps(app))
    first = password(cluster)
    cluster.fairway("rm", "shop")
    cluster.simulation.sleep(60)
    cluster.deploy(json.dumps(app))
    assert password(cluster) == first
    cluster.fairway("rm", "shop")
    cluster.simulation.sleep(60)
    cluster.fairway("secret", "rm", "shop_db")
    assert not len(cluster.store.table(TaskFile))


def test_a_generated_secret_that_was_rotated_waits_for_the_next_deploy(cluster: Cluster) -> None:
    web = service(1, **{"x-fairway": {"secret_environment": {"PASSWORD": "db"}}})
    text = compose({"web": web}, secrets={"db": {"x-fairway": {"generate": True}}})
    cluster.deploy(text)
    cluster.fairway("secret", "rotate", "shop_db", "-", "--keep-services", stdin="chosen")
    cluster.simulation.sleep(60)
    cluster.deploy(text)
    assert password(cluster) == "chosen"
    cluster.fairway("rm", "shop")
    cluster.wait_stored(lambda: not len(cluster.store.table(TaskFile)), "both versions go")


def test_after_a_rollback_a_secret_has_the_value_that_runs(cluster: Cluster) -> None:
    for value in ("right", "wrong"):
        (file := cluster.folder / "db.txt").write_text(value)
        cluster.deploy(from_secret({"file": "db.txt"}))
    cluster.fairway("rollback", "shop")
    file.write_text("right")
    assert "1 unchanged" in cluster.deploy(from_secret({"file": "db.txt"})).stdout
    for release in (2, 3):
        cluster.deploy(from_secret({"x-fairway": {"generate": True}}, release))
        assert password(cluster) == "right"


@pytest.mark.parametrize("purged", [False, True])
def test_a_secret_that_only_earlier_releases_have_gives_up_its_name(cluster: Cluster, purged: bool) -> None:
    def with_secret(value: str) -> str:
        (cluster.folder / "db.txt").write_text(value)
        web = service(1, **{"x-fairway": {"secret_environment": {"PASSWORD": "db"}}})
        return compose({"web": web, "worker": service(1)}, secrets={"db": {"file": "db.txt", "name": "db"}})

    cluster.deploy(with_secret("of shop"))
    assert "is of app shop already" in cluster.deploy(with_secret("of api"), "--name", "api", ok=False).stderr
    cluster.deploy(compose({"worker": service(1)}))
    cluster.simulation.sleep(60)
    if purged:
        cluster.fairway("secret", "rm", "db")
    cluster.deploy(with_secret("of api"), "--name", "api")
    assert variables(cluster, "api/web")[0]["PASSWORD"] == "of api"
    back = cluster.fairway("rollback", "shop", ok=False)
    assert "no longer in the cluster: secret db" in back.stderr if purged else password(cluster) == "of shop"


def test_a_generated_secret_outlives_an_app_whose_backups_may_need_it(cluster: Cluster) -> None:
    add_target(cluster)
    backup = {"x-fairway": {"backup": {"to": "offsite", "schedule": "@daily"}}}
    text = json.dumps(json.loads(from_secret({"x-fairway": {"generate": True}})) | {"volumes": {"data": backup}})
    cluster.deploy(text)
    first = password(cluster)
    cluster.fairway("rm", "shop", "--volumes")
    cluster.simulation.sleep(60)
    cluster.deploy(text)
    assert password(cluster) == first


def test_a_plan_warns_that_a_renamed_secret_is_generated_anew(cluster: Cluster) -> None:
    text = from_secret({"x-fairway": {"generate": True}})
    assert "gets a new value" not in cluster.deploy(text).stderr
    first, renamed = password(cluster), json.loads(text.replace('"db"', '"password"'))
    (file := cluster.folder / "compose.yaml").write_text(json.dumps(renamed))
    assert "keep it with `name: shop_db`" in cluster.fairway("plan", str(file)).stderr
    renamed["secrets"]["password"]["name"] = "shop_db"
    cluster.deploy(json.dumps(renamed))
    assert password(cluster) == first


def test_a_generated_secret_that_another_app_has_used_stays(cluster: Cluster) -> None:
    cluster.deploy(from_secret({"x-fairway": {"generate": True}}))
    first, borrowing = password(cluster), from_secret({"external": True, "name": "shop_db"})
    cluster.deploy(borrowing, "--name", "store")
    for removal in (("shop", "--volumes"), ("store",)):
        cluster.fairway("rm", *removal)
        cluster.simulation.sleep(60)
    cluster.deploy(borrowing)
    assert password(cluster) == first


@pytest.mark.parametrize("is_down", [False, True])
def test_a_deploy_warns_that_a_service_with_data_gets_a_generated_password(cluster: Cluster, is_down: bool) -> None:
    cluster.deploy(compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}}))
    if is_down:
        cluster.fairway("rm", "shop")
        cluster.simulation.sleep(60)
    generated = from_secret({"x-fairway": {"generate": True}})
    assert "has data and gets a newly generated secret" in cluster.deploy(generated).stderr
    assert "newly generated" not in cluster.deploy(generated).stderr
