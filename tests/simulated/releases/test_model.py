"""Random builds, deploys, failures, rollbacks, previews and prunes of two apps from two checkouts."""

from __future__ import annotations

import random

import pytest

from connection.failure import EXIT_OK
from tests.simulated.access.images import Registries
from tests.simulated.releases.checkouts import Checkout, FakeBuilder
from tests.simulated.world.cluster import Cluster
from tests.tiers import scaled

APPS = ("shop", "staging")
COMPOSE = """
name: shop
x-fairway: {{on_failure: {on_failure}}}
x-app: &app {{image: shop-app, init: true, environment: {{STEP: "{step}"}}}}
services:
  migrate: {{<<: *app, command: [sh, -c, "{migration}"], restart: "no"}}
  web:
    <<: *app
    build: .
    command: [sh, -c, "{web}"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
  worker: {{<<: *app}}
  cache: {{image: "registry.example/cache:1", init: true}}
"""


class History:
    def __init__(self, cluster: Cluster, builder: FakeBuilder, registries: Registries, draw: random.Random) -> None:
        self.cluster, self.builder, self.registries, self.draw = cluster, builder, registries, draw
        self.checkouts = [Checkout(cluster, name, version=name) for name in ("anna", "ben")]
        self.step = 0
        registries.add("registry.example", "cache-0")

    def play(self, app: str) -> None:
        self.step += 1
        actions = [self.deploy] * 4 + [self.rollback] * 2 + [self.promote, self.preview, self.build, self.prune]
        self.draw.choice(actions)(app)

    def _checkout(self, *, may_fail: bool = False) -> Checkout:
        checkout, draw = self.draw.choice(self.checkouts), self.draw
        if draw.random() < 0.6:
            checkout.switch(f"version-{self.step}")
        fault = draw.choice(["", "", "web", "migration"]) if may_fail else ""
        scripts = {"web": "sleep infinity", "migration": "true", fault: "exit 3"}
        on_failure = draw.choice(["stop", "rollback"])
        checkout.write("compose.yaml", COMPOSE.format(step=self.step, on_failure=on_failure, **scripts))
        return checkout

    def deploy(self, app: str, *more: str) -> None:
        checkout, builds = self._checkout(may_fail=not more), self.draw.random() < 0.6
        before = self.current_version(app)
        if pulls := self.draw.random() < 0.3:
            self.registries.add("registry.example", f"cache-{self.step}")
        done = checkout.deploy("--name", app, *["--build"] * builds, *["--pull", "always"] * pulls, *more, ok=False)
        assert (done.returncode == EXIT_OK) == ("exit 3" not in (checkout.folder / "compose.yaml").read_text()), done
        if done.returncode == EXIT_OK and self.current_version(app) != (checkout.folder / "version").read_text():
            assert not builds and "the app keeps its image" in done.stderr
            assert self.current_version(app) == before

    def preview(self, app: str) -> None:
        self.deploy(f"{app}-pr", "--expires", "1m")

    def promote(self, app: str) -> None:
        (other,) = set(APPS) - {app}
        if self._checkout().deploy("--name", app, "--from-release", other, ok=False).returncode == EXIT_OK:
            assert self.current_version(app) == self.current_version(other)

    def rollback(self, app: str) -> None:
        done = self.cluster.fairway("rollback", app, ok=False)
        assert done.returncode == EXIT_OK or "no earlier release" in done.stderr or "no app" in done.stderr, done

    def build(self, _app: str) -> None:
        self._checkout().fairway("build")

    def prune(self, _app: str) -> None:
        self.cluster.fairway("image", "prune")
        self.cluster.fairway("prune")

    def listing(self, app: str) -> dict:
        known = app in self.cluster.fairway("ls", "-q").stdout.split()
        return self.cluster.json("history", app) if known else {"releases": [], "services": []}

    def current_version(self, app: str) -> str:
        digests = [each["services"]["web"]["image_digest"] for each in self.listing(app)["releases"]]
        return self.builder.versions[digests[0]] if digests else ""

    def containers(self, app: str, *names: str) -> dict[str, str]:
        """Returns the digest that each container runs, by its id."""
        tasks = (task for name in names or ("worker", "cache") for task in self.cluster.serving(f"{app}/{name}"))
        return {task.meta.id: self.cluster.container(task).request.image_digest for task in tasks}

    def check_history(self, app: str) -> None:
        listing = self.listing(app)
        releases = {each["number"]: each for each in listing["releases"]}
        for each in listing["services"]:
            name = each["service"]
            shown = {releases[number]["services"][name]["image_digest"] for number in each["numbers"]}
            assert set(self.containers(app, name).values()) <= shown
            if listing["releases"][0]["state"] == "done":
                assert each["numbers"] == [listing["app"]["release"]]

    def check_rollbacks(self, app: str) -> None:
        kept = [each for each in self.listing(app)["releases"] if each["state"] == "done"]
        for release in reversed(kept):  # each rollback displaces the oldest
            if any(each["number"] == release["number"] for each in self.listing(app)["releases"]):
                self.prune(app)
                self.cluster.fairway("rollback", app, "--to", str(release["number"]))
                for name in ("web", "worker", "cache"):
                    assert list(self.containers(app, name).values()) == [release["services"][name]["image_digest"]]


@pytest.mark.parametrize("number", range(scaled(2, 12)))
def test_every_task_runs_its_release_and_apps_leave_each_other_alone(
    cluster: Cluster, builder: FakeBuilder, registries: Registries, seed: int, number: int
) -> None:
    history = History(cluster, builder, registries, draw := random.Random(seed + number))
    for _ in range(20):
        app, other = draw.sample(APPS, 2)
        before = history.containers(other)
        history.play(app)
        cluster.simulation.sleep(10)
        assert history.containers(other) == before
        for each in APPS:
            history.check_history(each)
    registry = registries.add("registry.example", "gone")
    registry.password = "unknown"
    for each in APPS:
        history.check_rollbacks(each)
    assert not registry.requests
