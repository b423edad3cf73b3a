"""A service with `build` runs the code of the sources at hand, or what was asked for."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from connection.failure import EXIT_USAGE
from proto.objects_pb2 import Image
from proto.releases_pb2 import Release
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.releases.checkouts import COMPOSE, Checkout, FakeBuilder
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

USER = "name: tool\nservices:\n  web: {image: shop-app, init: true, pull_policy: never}\n"


@pytest.mark.parametrize("preview", [(), ("--expires", "1d")], ids=["by name", "expiring"])
@pytest.mark.parametrize("first", ["shop", "pr-7"])
def test_a_branch_never_reaches_production(
    cluster: Cluster, builder: FakeBuilder, monkeypatch: pytest.MonkeyPatch, first: str, preview: tuple[str, ...]
) -> None:
    checkout = Checkout(cluster)
    if first == "shop":
        checkout.deploy("--build")
    checkout.switch("branch")
    checkout.deploy("--build", "--name", "pr-7", *preview)
    checkout.switch("main")
    monkeypatch.setenv("LEVEL", "debug")
    assert "warning" not in checkout.deploy().stderr
    assert (builder.running(cluster), builder.running(cluster, "pr-7/web")) == (["main"], ["branch"])
    assert sorted(builder.built) == ["branch", "main"]


def test_a_deploy_says_that_the_sources_have_changed(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.deploy()
    checkout.write("notes.txt", "not copied")
    assert "warning" not in checkout.deploy().stderr
    checkout.switch("edited")
    for command in ("plan", "deploy"):
        assert "have changed since it was built; `fairway deploy --build`" in checkout.fairway(command).stderr
    assert builder.running(cluster) == ["main"]
    checkout.deploy("--build")
    assert builder.running(cluster) == ["edited"]


def test_a_build_of_a_colleagues_branch_is_not_deployed_unasked(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.deploy()
    Checkout(cluster, "colleague", version="branch").fairway("build")
    checkout.deploy()
    assert builder.running(cluster) == ["main"]
    assert "from other sources than those here" in checkout.deploy("--no-build").stderr
    assert builder.running(cluster) == ["branch"]


def test_production_does_not_take_what_a_preview_says_it_built(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.deploy()
    checkout.switch("merged")
    checkout.deploy("--build", "--name", "pr-7", "--expires", "1d")
    assert "the app keeps its image" in checkout.deploy().stderr
    assert builder.running(cluster) == ["main"]


@pytest.mark.parametrize("options", [(), ("--no-build",)])
def test_a_preview_that_is_built_in_its_own_job_stays_out_of_production(
    cluster: Cluster, builder: FakeBuilder, options: tuple[str, ...]
) -> None:
    production, branch = Checkout(cluster), Checkout(cluster, "branch")
    production.deploy()
    (production.folder / "Dockerfile").unlink()
    for version in ("first", "second"):
        branch.switch(version)
        branch.fairway("build", "--name", "pr-7")
        branch.deploy("--name", "pr-7", "--expires", "1d")
        production.deploy(*options)
        assert (builder.running(cluster), builder.running(cluster, "pr-7/web")) == (["main"], [version])


def test_a_deploy_without_sources_keeps_its_image_when_staging_takes_the_name(
    cluster: Cluster, builder: FakeBuilder
) -> None:
    checkout = Checkout(cluster)
    checkout.fairway("build")
    for name in ("shop", "staging"):
        checkout.deploy("--name", name)
    checkout.switch("branch")
    checkout.deploy("--build", "--name", "staging")
    (checkout.folder / "Dockerfile").unlink()
    assert "--from-release staging" in checkout.deploy().stderr
    assert builder.running(cluster) == ["main"]


def test_a_deploy_says_what_it_does_with_a_build_that_differs(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.fairway("build", "--build-arg", "DEBUG=1")
    assert "built with other `args`" in checkout.deploy().stderr
    Checkout(cluster, "job", version="stamped").fairway("build")
    checkout.switch("unstamped")
    assert "so it is built again" in checkout.deploy().stderr


def test_a_promotion_leaves_out_the_stand_ins_of_staging(cluster: Cluster, builder: FakeBuilder) -> None:
    cluster.load_image("mailhog:1", "2")
    checkout = Checkout(cluster, compose=COMPOSE + "  mail: {image: 'mailhog:1', init: true}\n")
    checkout.deploy("--name", "staging")
    checkout.write("compose.yaml", COMPOSE + "  mail: {image: 'static-web:1', init: true}\n")
    assert "service mail keeps the image static-web:1" in checkout.deploy("--from-release", "staging").stderr
    assert [task.spec.container.image for task in cluster.serving("shop/mail")] == ["static-web:1"]


@pytest.mark.parametrize("second_job", ["the same sources", "no sources", "no artifacts"])
def test_one_job_builds_and_the_next_deploys(cluster: Cluster, builder: FakeBuilder, second_job: str) -> None:
    building, deploying = Checkout(cluster, "one"), Checkout(cluster, "two")
    building.write("Dockerfile", "FROM scratch\nCOPY . /www\n")
    deploying.write("Dockerfile", "FROM scratch\nCOPY . /www\n")
    if second_job == "no sources":
        (deploying.folder / "Dockerfile").unlink()
    elif second_job == "no artifacts":
        building.write("bundle.js", "compiled")
    for version in ("1", "2"):
        building.switch(version)
        deploying.switch(version)
        builder.installed = True
        building.fairway("build")
        builder.installed = False
        deploying.deploy("--name", "production")
        assert builder.running(cluster, "production/web") == [version]


def test_an_app_without_build_follows_the_app_that_first_built_the_name(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    for version, name, expected in (("1", "shop", "1"), ("branch", "pr-7", "1"), ("2", "shop", "2")):
        checkout.switch(version)
        checkout.deploy("--build", "--name", name)
        cluster.deploy(USER)
        assert builder.running(cluster, "tool/web") == [expected]
    checkout.switch("branch")
    assert "2 unchanged" not in checkout.deploy("--name", "pr-7").stdout
    assert builder.running(cluster, "pr-7/web") == ["branch"]


def test_the_name_of_an_app_that_is_gone_goes_to_the_next_build(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster, version="1")
    checkout.deploy()
    cluster.deploy(USER)
    cluster.fairway("rm", "shop")
    cluster.poll(lambda: len(cluster.json("ls")) == 1, "shop is gone")
    checkout.switch("2")
    checkout.deploy("--build", "--name", "store")
    cluster.deploy(USER)
    assert builder.running(cluster, "tool/web") == ["2"]


def test_without_a_builder_an_image_from_other_sources_is_refused(cluster: Cluster, builder: FakeBuilder) -> None:
    Checkout(cluster, "colleague", version="branch").deploy("--name", "pr-7")
    builder.installed = False
    assert "only from other sources" in Checkout(cluster).deploy(ok=False).stderr


@pytest.mark.parametrize("compose", [COMPOSE, COMPOSE.replace("    image: shop-app\n", "")], ids=["named", "unnamed"])
def test_production_gets_the_images_of_staging_with_its_own_settings(
    cluster: Cluster, builder: FakeBuilder, monkeypatch: pytest.MonkeyPatch, compose: str
) -> None:
    checkout = Checkout(cluster, compose=compose)
    checkout.deploy()
    checkout.switch("tested")
    commit = checkout.commit("Add a basket")
    checkout.deploy("--build", "--name", "shop-staging")
    checkout.switch("untested")
    checkout.commit("Go on")
    monkeypatch.setenv("LEVEL", "quiet")
    assert "image content changed" in checkout.fairway("plan", "--from-release", "shop-staging").stdout
    checkout.deploy("--from-release", "shop-staging")
    assert (builder.running(cluster), builder.built) == (["tested"], ["main", "tested"])
    assert cluster.container(cluster.serving("shop/web")[0]).request.spec.environment["LEVEL"] == "quiet"
    release = cluster.json("history", "shop")["releases"][0]
    assert (release["commit"]["id"], release["images_from"]) == (commit, {"app": "shop-staging", "number": 1})

    cluster.fairway("rm", "shop-staging")
    cluster.wait_stored(lambda: not cluster.tasks("shop-staging/web"), "staging is gone")
    cluster.fairway("image", "prune")
    (checkout.folder / "Dockerfile").unlink()
    checkout.deploy()
    assert builder.running(cluster) == ["tested"]
    cluster.fairway("rollback", "shop")
    assert builder.running(cluster) == ["main"]


def test_what_cannot_be_promoted_is_refused(cluster: Cluster, builder: FakeBuilder) -> None:
    database = "  db: {{image: '{}', init: true, volumes: ['data:/data']}}\nvolumes: {{data: {{}}}}\n"
    cluster.load_image("static-web:2", "2")
    checkout = Checkout(cluster, compose=COMPOSE + database.format("static-web:2"))
    checkout.deploy("--name", "staging")

    def refusal(text: str, source: str = "staging") -> str:
        checkout.write("compose.yaml", text)
        return checkout.deploy("--from-release", source, ok=False).stderr

    assert "service db keeps data" in refusal(COMPOSE + database.format("static-web:1"))
    assert "service api is built from sources" in refusal(COMPOSE + "  api: {build: .}\n")
    assert "has no release 7" in refusal(COMPOSE, "staging:7")
    assert checkout.deploy("--from-release", "staging", "--build", ok=False).returncode == EXIT_USAGE
    checkout.write("compose.yaml", COMPOSE + "    command: [sh, -c, exit 3]\n")
    checkout.deploy("--name", "staging", ok=False)
    assert "release 2 of staging has" in refusal(COMPOSE)


def test_a_promotion_warns_of_build_arguments_that_it_cannot_apply(
    cluster: Cluster, builder: FakeBuilder, monkeypatch: pytest.MonkeyPatch
) -> None:
    checkout = Checkout(cluster, compose=COMPOSE.replace("build: .", "build: {context: ., args: [API]}"))
    monkeypatch.setenv("API", "staging.example.com")
    checkout.deploy("--name", "staging")
    assert "warning" not in checkout.deploy("--from-release", "staging").stderr
    monkeypatch.setenv("API", "example.com")
    for command in ("plan", "deploy"):
        assert "built with other `args`" in checkout.fairway(command, "--from-release", "staging").stderr


def test_history_marks_a_commit_whose_code_does_not_run(
    cluster: Cluster, builder: FakeBuilder, monkeypatch: pytest.MonkeyPatch
) -> None:
    checkout = Checkout(cluster)
    for level, version, options in (("1", "old", ()), ("2", "old", ()), ("3", "new", ()), ("4", "new", ("--build",))):
        checkout.switch(version)
        checkout.commit(f"Commit {level}")
        monkeypatch.setenv("LEVEL", level)
        checkout.deploy(*options)
    rows = cluster.fairway("history", "shop").stdout.splitlines()[1:]
    assert ["(not built)" in row for row in rows] == [False, True, False, False]


def test_a_deploy_warns_of_a_build_with_the_arguments_of_staging(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.write("staging.yaml", "services: {web: {build: {args: {API: staging}}}}")
    checkout.commit("Open the shop")
    checkout.fairway("build", "-f", str(checkout.folder / "staging.yaml"))
    assert "built with other `args`" in checkout.deploy().stderr


def test_a_promotion_says_that_project_files_are_not_the_tested_ones(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster, compose=COMPOSE + "    volumes: [./version:/version:ro]\n")
    checkout.commit("Tested")
    checkout.deploy("--name", "staging")
    assert "warning" not in checkout.deploy("--from-release", "staging").stderr
    checkout.switch("untested")
    checkout.commit("Untested")
    assert "differ from those of staging" in checkout.deploy("--from-release", "staging").stderr
    assert cluster.json("history", "shop")["releases"][0]["commit"]["modified"]


def test_a_promotion_names_the_one_grant_that_it_lacks(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.deploy("--name", "staging")
    add_account(cluster, "ci", grant("deployer", "default", "shop"))
    promotion = ("--from-release", "staging", "--context", "ci")
    advice = "auth grant ci --role deployer --tenant default --app staging"
    assert f"`fairway {advice}`" in checkout.deploy(*promotion, ok=False).stderr
    cluster.fairway(*advice.split())
    checkout.deploy(*promotion)
    assert builder.running(cluster) == ["main"]


def test_what_staging_has_taken_back_is_not_promoted(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    for version in ("good", "bad"):
        checkout.switch(version)
        checkout.deploy("--build", "--name", "staging")
    cluster.wait_stored(lambda: {each.state for each in cluster.store.table(Release)} == {Release.STATE_DONE}, "judged")
    cluster.fairway("service", "rollback", "staging/web")
    assert "is not what its service web runs" in checkout.deploy("--from-release", "staging", ok=False).stderr
    checkout.deploy("--from-release", "staging:1")
    assert builder.running(cluster) == ["good"]


def test_all_hosts_are_listed_for_content_that_they_had_under_another_name(
    make_cluster: Callable[..., Cluster],
) -> None:
    cluster = make_cluster(hosts=2)
    archive = str(write_archive(cluster.folder / "same.tar", version="same"))
    for name in ("first:1", "second:1"):
        cluster.fairway("image", "load", archive, "--name", name)
        cluster.wait_stored(lambda: {len(each.node_ids) for each in cluster.store.table(Image)} == {2}, "both have it")
