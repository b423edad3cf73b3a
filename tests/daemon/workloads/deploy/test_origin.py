"""Whose app it is: deploys of one project from several places, and two projects under one name."""

from __future__ import annotations

import pytest

from daemon.workloads.deploy.origin import REMEMBERED_MAX, merge_origins, same_project
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec

LAPTOP = objects.Origin(repositories=["team"], folders=["team/deploy"], machine="laptop")
CI = objects.Origin(repositories=["team"], folders=["team/deploy"], machine="runner")
FORK = objects.Origin(repositories=["fork", "team"], folders=["fork/deploy", "team/deploy"], machine="other")
TARBALL = objects.Origin(folders=["/work/deploy"], machine="runner")
OTHER = objects.Origin(repositories=["other"], folders=["other/deploy"], machine="laptop")
BESIDE = objects.Origin(repositories=["team"], folders=["team/tools/deploy"], machine="laptop")
HERE = objects.Origin(folders=["/a/deploy"], machine="laptop")
THERE = objects.Origin(folders=["/b/deploy"], machine="laptop")


def named(origin: objects.Origin) -> objects.Origin:
    copy = objects.Origin()
    copy.CopyFrom(origin)
    copy.named = True
    return copy


@pytest.mark.parametrize(
    ("known", "given", "same"),
    [
        (objects.Origin(), LAPTOP, True),  # an app of before, or an older client
        (LAPTOP, objects.Origin(), True),
        (LAPTOP, CI, True),
        (LAPTOP, FORK, True),
        (LAPTOP, TARBALL, True),  # the same services, and no way to know
        (LAPTOP, OTHER, False),
        (LAPTOP, BESIDE, False),  # two folders of one repository
        (LAPTOP, named(BESIDE), True),
        (LAPTOP, named(OTHER), False),
        (HERE, THERE, False),
        (HERE, named(THERE), True),
        (HERE, HERE, True),
        (HERE, TARBALL, True),
    ],
)
def test_projects_are_told_apart(known: objects.Origin, given: objects.Origin, same: bool) -> None:
    running = {"web": service_spec(1, image="team/web:1"), "db": service_spec(1, image="postgres:16")}
    asked = {"web": service_spec(1, image="team/web:2"), "db": service_spec(1, image="postgres:17")}
    assert same_project(known, given, running, asked) == same


def test_without_a_repository_other_services_are_another_project() -> None:
    running = {"web": service_spec(1, image="a/web:1"), "db": service_spec(1, image="postgres:16")}
    asked = {"web": service_spec(1, image="b/web:1"), "db": service_spec(1, image="postgres:16")}
    assert not same_project(HERE, TARBALL, running, asked)


def test_all_places_of_a_project_are_remembered_up_to_a_bound() -> None:
    known = objects.Origin()
    for number in range(REMEMBERED_MAX + 5):
        known = merge_origins(known, objects.Origin(folders=[f"place {number}"]))
    assert len(known.folders) == REMEMBERED_MAX
    assert known.folders[0] == f"place {REMEMBERED_MAX + 4}"


def test_a_deploy_says_when_it_changes_what_another_project_has_deployed() -> None:
    model = ClusterModel()
    assert not model.deploy(app_spec(web=service_spec(1)), HERE).other_project
    assert not model.deploy(app_spec(web=service_spec(2)), HERE).other_project
    assert not model.deploy(app_spec(web=service_spec(2), new=service_spec(1)), THERE).other_project  # it only adds
    assert model.deploy(app_spec(job=service_spec(1)), HERE).other_project
    assert not model.deploy(app_spec(web=service_spec(1))).other_project  # from an older client
