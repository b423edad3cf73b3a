"""`fairway import` writes what `fairway deploy` takes, and asks Docker nothing but questions."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cli.compose import project
from tests.cli.conftest import Ended
from tests.cli.migration.docker_answers import DockerServer, service, swarm, task

Fairway = Callable[..., Ended]
CONTAINER: dict[str, Any] = {
    "Id": "c1",
    "Name": "/wiki-app-1",
    "Image": "i1",
    "State": {"Running": True},
    "Config": {
        "Image": "wiki:2",
        "Hostname": "c1",
        "Env": ["LANG=C", "TITLE=Home"],
        "Cmd": ["serve"],
        "Labels": {
            "com.docker.compose.project": "wiki",
            "com.docker.compose.service": "app",
            "com.docker.compose.depends_on": "db:service_healthy:false",
        },
    },
    "HostConfig": {
        "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8081"}], "81/tcp": [{"HostIp": "127.0.0.1"}]},
        "RestartPolicy": {"Name": "unless-stopped"},
        "ShmSize": 64 << 20,
        "BlkioWeight": 5,
    },
    "Mounts": [{"Type": "volume", "Name": "wiki_pages", "Destination": "/pages", "RW": True}],
    "NetworkSettings": {"Networks": {"wiki_default": {"Aliases": ["app", "c1"]}}},
}
DB = CONTAINER | {
    "Id": "c2",
    "Name": "/database",
    "HostConfig": {},
    "Mounts": [],
    "NetworkSettings": {"Networks": {"wiki_default": {}}},
}
DB["Config"] = {"Image": "db:1", "Labels": {"com.docker.compose.project": "wiki", "com.docker.compose.service": "db"}}
HOST = {
    "/info": {"Name": "old", "Swarm": {}},
    "/containers/json": [{"Id": "c1"}, {"Id": "c2"}],
    "/containers/c1/json": CONTAINER,
    "/containers/c2/json": DB,
    "/images/i1/json": {"Config": {"Env": ["LANG=C"], "Cmd": ["serve"]}, "RepoDigests": ["wiki@sha256:abc"]},
    "/networks": [{"Name": "wiki_default", "Labels": {"com.docker.compose.project": "wiki"}}],
}


def test_a_compose_project_is_written_without_what_its_image_says(fairway: Fairway, tmp_path: Path) -> None:
    with DockerServer(tmp_path, HOST) as docker:
        done = fairway("import", "compose", "--docker-host", docker.url, "--to", str(tmp_path))
    assert done.code == 0, done.err
    assert {method for method, _ in docker.asked} == {"GET"}
    assert (tmp_path / "wiki/compose.yaml").read_text() == (
        "name: wiki\n\nservices:\n  app:\n    image: wiki:2\n    environment:\n      TITLE: Home\n"
        '    volumes: [pages:/pages]\n    ports: ["127.0.0.1:8081:80", "127.0.0.1::81"]\n'
        "    depends_on:\n      db:\n        condition: service_healthy\n\n"
        "  db:\n    image: db:1\n    container_name: database\n\nvolumes:\n  pages:\n"
    )
    plan = (tmp_path / "wiki/MOVE.md").read_text()
    assert "docker stop wiki-app-1 database" in plan and "fairway volume import wiki/pages" in plan
    assert "BlkioWeight (5)" in plan


def test_a_secret_that_compose_copied_is_read_from_the_container(fairway: Fairway, tmp_path: Path) -> None:
    """Compose copies what comes from a variable, and nothing but its use shows that."""
    config = CONTAINER["Config"] | {"Env": ["PASSWORD_FILE=/run/secrets/password"]}
    answers = HOST | {"/containers/c1/json": CONTAINER | {"Config": config}}
    with DockerServer(tmp_path, answers) as docker:
        done = fairway("import", "compose", "--docker-host", docker.url, "--to", str(tmp_path))
    assert done.code == 0, done.err
    assert "    secrets: [password]\n" in (tmp_path / "wiki/compose.yaml").read_text()
    command = "docker exec wiki-app-1 cat /run/secrets/password | fairway secret create wiki_password -"
    assert command in (tmp_path / "wiki/MOVE.md").read_text()


def test_a_stack_is_written_and_read_as_it_was(fairway: Fairway, tmp_path: Path) -> None:
    web = service("shop_web", Env=["DB_PASSWORD=a$b'c", "MOTTO=100% $HOME: #1\nyes", "ON=yes", "AT=12:30"])
    with DockerServer(tmp_path, swarm(web, tasks=[task("shop_web")])) as docker:
        done = fairway("import", "swarm", "--docker-host", docker.url, "--to", str(tmp_path), "--with-secrets")
    assert done.code == 0, done.err
    assert {method for method, _ in docker.asked} == {"GET"}
    assert (tmp_path / "shop/.env").stat().st_mode & 0o777 == 0o600
    read = project.load([tmp_path / "shop/compose.yaml"], {}).spec.services["web"].container
    expected = {"DB_PASSWORD": "a$b'c", "MOTTO": "100% $HOME: #1\nyes", "ON": "yes", "AT": "12:30"}
    assert dict(read.environment) == expected


def test_files_that_are_there_stay(fairway: Fairway, tmp_path: Path) -> None:
    (tmp_path / "wiki").mkdir()
    (tmp_path / "wiki/compose.yaml").write_text("mine")
    with DockerServer(tmp_path, HOST) as docker:
        options = ("--docker-host", docker.url, "--to", str(tmp_path))
        done = fairway("import", "compose", *options)
        assert done.code == 1 and "--force" in done.err
        assert (tmp_path / "wiki/compose.yaml").read_text() == "mine"
        assert fairway("import", "compose", *options, "--force").code == 0
    assert (tmp_path / "wiki/compose.yaml").read_text() != "mine"


@pytest.mark.parametrize(
    ("host", "words"),
    [
        ("unix://{}/none.sock", "there is no"),
        ("tcp://127.0.0.1:1", "only unix://"),
        ("unix://{}/file", "no Docker answers"),
    ],
)
def test_a_socket_that_is_none_is_named(fairway: Fairway, tmp_path: Path, host: str, words: str) -> None:
    (tmp_path / "file").touch()
    done = fairway("import", "swarm", "--docker-host", host.format(tmp_path), "--to", str(tmp_path))
    assert done.code != 0 and words in done.err


def test_a_host_that_manages_no_swarm_says_so(fairway: Fairway, tmp_path: Path) -> None:
    with DockerServer(tmp_path, HOST) as docker:
        done = fairway("import", "swarm", "--docker-host", docker.url, "--to", str(tmp_path))
    assert done.code == 1 and "not a Swarm manager" in done.err
