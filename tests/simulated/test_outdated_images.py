"""`image outdated` and its alert, against registries in memory."""

from __future__ import annotations

import json

import pytest

from daemon.workloads.images import updates
from proto.alerts_pb2 import Alert
from runtime.images.manifests import INDEX_TYPES, digest_of, host_architecture
from tests.simulated.access.images import Registries, Registry, compose
from tests.simulated.world.cluster import Cluster

IMAGE = "registry.test/web:1.2"


@pytest.fixture
def registries(single: Cluster, monkeypatch: pytest.MonkeyPatch) -> Registries:
    return Registries(single.folder, monkeypatch)


def in_an_index(registry: Registry) -> None:
    platform = {"os": "linux", "architecture": host_architecture()}
    entry = {"mediaType": "", "digest": registry.digest, "size": len(registry.document), "platform": platform}
    registry.document = json.dumps({"mediaType": next(iter(INDEX_TYPES)), "manifests": [entry]}).encode()
    registry.digest = digest_of(registry.document)


def test_it_tells_new_content_and_versions_and_pulls_nothing(single: Cluster, registries: Registries) -> None:
    first = registries.add("registry.test")
    single.deploy(compose(image=IMAGE, more=""))
    in_an_index(first)  # as when another architecture is added
    assert single.fairway("image", "outdated", "--exit-code").stdout == "1 image up to date.\n"

    before, second = single.json("image", "ls"), registries.add("registry.test", "2")
    second.tags = ["1.1", "1.2", "1.3", "2.0", "latest"]
    done = single.fairway("image", "outdated", "--exit-code", ok=False)
    assert (done.returncode, done.stdout.split()[6:]) == (5, [IMAGE, "new", "digest", "1.3", "2.0", "shop/web"])
    assert not [each for each in second.requests if "/blobs/" in each.url.path]
    assert single.json("image", "ls") == before

    second.password = "secret"
    done = single.fairway("image", "outdated", ok=False)
    assert (done.returncode, "registry login" in done.stderr, "unknown" in done.stdout) == (1, True, True)


def test_the_alert_outlasts_a_failing_registry_and_ends_with_a_deploy(
    single: Cluster, registries: Registries, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("RECHECK_S", "RECHECK_AFTER_FAILURE_S"):
        monkeypatch.setattr(updates, name, 1.0)

    def firing() -> list[str]:
        return [each.meta.name for each in single.store.table(Alert) if each.state == Alert.STATE_FIRING]

    registries.add("registry.test")
    app = compose(image=IMAGE, more="pull_policy: always, x-fairway: {alerts: {outdated_image: digest}}")
    single.deploy(app)
    single.sleep(10)
    newer = registries.add("registry.test", "2")
    single.fairway("scale", "shop/web=2")
    single.wait_stored(lambda: firing() == ["image-outdated"], "it fires")
    newer.password = "secret"
    single.fairway("scale", "shop/web=1")
    single.sleep(30)
    assert firing() == ["image-outdated"]
    newer.password = ""
    single.deploy(app)
    single.wait_stored(lambda: not firing(), "it is resolved")
