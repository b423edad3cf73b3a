"""What becomes of images when they arrive, are named anew, removed or pruned, and which ones are pulled."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.state.draft import Draft
from daemon.state.images import SHARED, find_image
from daemon.workloads.images import plan as image_plan
from daemon.workloads.images.missing.plan import (
    RETRY_S_MAX,
    RETRY_S_MIN,
    PullAttempt,
    images_to_pull_by_importer,
    next_due,
)
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.daemon.plans import run_plan
from tests.daemon.workloads.images.images import ADMIN, Images, digest

REDIS = "docker.io/library/redis:7"


@pytest.fixture
def images() -> Images:
    return Images()


def test_content_that_nothing_is_made_of_goes_when_its_name_gets_other_content(images: Images) -> None:
    images.arrive(REDIS, "a")
    images.arrive(REDIS, "b")
    assert images.names() == {REDIS: "b"}


@pytest.mark.parametrize("use", [{"character": "a"}, {"character": "c", "earlier": "a"}])
def test_content_of_a_service_or_its_earlier_revision_stays_by_its_digest(images: Images, use: dict[str, str]) -> None:
    images.arrive(REDIS, "a")
    images.serve("redis:7", **use)
    images.arrive(REDIS, "b")
    assert images.names() == {REDIS: "b", f"docker.io/library/redis@{digest('a')}": "a"}
    images.arrive(REDIS, "d")
    assert images.names() == {REDIS: "d", f"docker.io/library/redis@{digest('a')}": "a"}


def test_an_image_is_found_by_the_digest_of_its_index_too(images: Images) -> None:
    images.arrive(REDIS, "a", index="e")
    for text in ("redis:7", f"redis@{digest('a')}", f"redis@{digest('e')}"):
        found = find_image(images.store, (SHARED,), text)
        assert found is not None and found.meta.name == REDIS
    assert find_image(images.store, (SHARED,), f"redis@{digest('b')}") is None


def test_a_further_name_means_the_same_content_and_the_last_one_is_kept_from_removal(images: Images) -> None:
    images.arrive(REDIS, "a")
    images.serve("redis:7", "a")
    request = control.TagImageRequest(image="redis:7", name="cache:stable")
    tagged, builder = run_plan(image_plan.plan_tag, Draft(images.store, 0, images.new_id), ADMIN, request)
    images.commit(builder)
    assert tagged.meta.name == "docker.io/library/cache:stable"
    images.remove("redis:7")
    assert images.names() == {"docker.io/library/cache:stable": "a"}
    with pytest.raises(Refused, match="is used by shop/web"):
        images.remove("cache:stable")
    images.remove("cache:stable", force=True)
    assert images.names() == {}


def test_a_digest_cannot_be_given_as_a_name_and_an_ambiguous_beginning_is_refused(images: Images) -> None:
    images.arrive(REDIS, "a")
    images.arrive("docker.io/library/web:1", "b")
    for request, words in (
        (control.TagImageRequest(image="redis:7", name=f"x@{digest('a')}"), "is no tag"),
        (control.TagImageRequest(image="nothing", name="x"), "there is no image 'nothing'"),
    ):
        with pytest.raises(Refused, match=words):
            run_plan(image_plan.plan_tag, Draft(images.store, 0, images.new_id), ADMIN, request)
    assert image_plan.one_matching(images.store.table(objects.Image), "aaaa").meta.name == REDIS


def test_prune_leaves_what_services_are_made_of_or_name_and_what_came_just_now(images: Images) -> None:
    images.arrive(REDIS, "a")
    images.serve("redis:7", "b", earlier="c")
    images.arrive("docker.io/library/made:1", "b")
    images.arrive("docker.io/library/earlier:1", "c")
    images.arrive("docker.io/library/unused:1", "d")
    assert images.prune(unused_ms=60_000) == []
    assert images.prune(plan_only=True) == ["docker.io/library/unused:1"]
    assert images.prune() == ["docker.io/library/unused:1"]
    assert sorted(images.names().values()) == ["a", "b", "c"]


def test_what_services_lack_is_pulled_unless_they_say_never(images: Images) -> None:
    images.serve("redis:7")
    assert images_to_pull_by_importer(images.store) == {ADMIN: ["redis:7"]}
    images.arrive(REDIS, "a")
    assert images_to_pull_by_importer(images.store) == {}


def test_an_image_that_does_not_come_is_asked_for_ever_more_rarely() -> None:
    tries: dict[str, PullAttempt] = {}
    assert next_due(["a", "b"], tries, 0.0) == ("a", 0.0)
    tries["a"] = PullAttempt.after(None, 0.0, "no")
    assert next_due(["a", "b"], tries, 1.0) == ("b", 0.0)
    assert next_due(["a"], tries, 1.0) == (None, RETRY_S_MIN - 1.0)
    assert next_due(["a"], tries, RETRY_S_MIN) == ("a", 0.0)
    for _ in range(20):
        tries["a"] = PullAttempt.after(tries["a"], 0.0, "no")
    assert tries["a"].wait_s == RETRY_S_MAX
