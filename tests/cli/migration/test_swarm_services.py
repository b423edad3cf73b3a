"""Services of a Swarm become what a person would have written in a Compose file."""

from __future__ import annotations

from typing import Any

import pytest

from cli.migration.app import App
from cli.migration.compose_text import text_of
from cli.migration.swarm import Swarm, apps_of
from tests.cli.migration.docker_answers import NETWORK, config, service, swarm, task


def apps(*services: dict[str, Any], **parts: Any) -> dict[str, App]:
    info, *rest = swarm(*services, **parts).values()
    return {app.name: app for app in apps_of(Swarm(info, *rest))}


def one(**given: Any) -> dict[str, Any]:
    """The only service of an app, without its image."""
    part = apps(service("shop_web", **given), tasks=[task("shop_web")])["shop"].services["web"]
    assert part.pop("image") == "app:1"
    return part


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, {}),
        ({"Args": ["sleep", "5"]}, {"command": "sleep 5"}),
        ({"Args": ["sh", "-c", "echo $A"]}, {"command": ["sh", "-c", "echo $$A"]}),
        ({"Env": ["B=1", "A", "C="]}, {"environment": {"A": None, "B": "1", "C": ""}}),
        ({"Hosts": ["10.0.0.1 db"]}, {"extra_hosts": ["db:10.0.0.1"]}),
        ({"StopGracePeriod": 10_000_000_000}, {}),
        ({"StopGracePeriod": 70_000_000_000}, {"stop_grace_period": "1m10s"}),
        ({"StopGracePeriod": 90_000_000_000}, {"stop_grace_period": "1m30s"}),
        ({"Healthcheck": {"Test": ["NONE"]}}, {"healthcheck": {"disable": True}}),
        (
            {"Healthcheck": {"Test": ["CMD-SHELL", "test -e /ok"], "Interval": 3_000_000_000}},
            {"healthcheck": {"test": "test -e /ok", "interval": "3s"}},
        ),
        (
            {"Mounts": [{"Type": "tmpfs", "Target": "/t"}, {"Type": "volume", "Target": "/v"}]},
            {"tmpfs": ["/t"], "volumes": ["/v"]},
        ),
        ({"spec": {"Mode": {"Global": {}}}}, {"deploy": {"mode": "global"}}),
        ({"spec": {"Mode": {"Replicated": {"Replicas": 0}}}}, {"deploy": {"replicas": 0}}),
        (
            {"spec": {"UpdateConfig": {"Parallelism": 1, "FailureAction": "pause", "Order": "stop-first", "Delay": 0}}},
            {},
        ),
        (
            {"spec": {"UpdateConfig": {"Parallelism": 0, "Order": "start-first"}}},
            {"deploy": {"update_config": {"parallelism": 0, "order": "start-first"}}},
        ),
        (
            {"spec": {"EndpointSpec": {"Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353}]}}},
            {"ports": ["5353:53/udp"]},
        ),
        (
            {"task": {"Placement": {"Constraints": ["node.hostname==old-1", "node.role==worker"]}}},
            {"deploy": {"placement": {"constraints": ["node.role == worker"]}}},
        ),
        (
            {"task": {"Resources": {"Limits": {"NanoCPUs": 1_500_000_000, "MemoryBytes": 512 << 20}}}},
            {"deploy": {"resources": {"limits": {"cpus": "1.5", "memory": "512M"}}}},
        ),
    ],
)
def test_a_service_says_what_was_asked_for_and_no_defaults(given: dict[str, Any], expected: dict[str, Any]) -> None:
    assert one(**given) == expected


def test_templates_are_carried_over() -> None:
    volume = {"Type": "volume", "Source": "data-{{.Task.Slot}}", "Target": "/data"}
    app = apps(service("shop_web", Mounts=[volume], Hostname="{{.Node.Hostname}}"))["shop"]
    assert app.services["web"]["hostname"] == "{{.Node.Hostname}}"
    assert (list(app.volumes.values()), app.copies) == ([{"name": "data-{{.Task.Slot}}"}], [])


def test_what_is_not_carried_over_is_named() -> None:
    socket = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/var/run/docker.sock"}
    logs = {"Type": "bind", "Source": "/srv/{{.Task.Slot}}", "Target": "/logs"}
    given = service("shop_web", Mounts=[socket, logs], Novelty={"a": 1})
    given["Spec"]["Labels"]["traefik.enable"] = "true"
    notes = "\n".join(apps(given)["shop"].notes)
    for what in ("Docker's socket", "templates", 'Novelty ({"a": 1})', "Traefik"):
        assert what in notes


def test_a_network_of_two_stacks_belongs_to_the_one_that_made_it() -> None:
    attached = {"Networks": [{"Target": "n1", "Aliases": ["x"]}]}
    found = apps(service("shop_x", task=attached), service("blog_x", "blog", task=attached))
    assert found["shop"].networks == {"back": {}}
    assert found["blog"].networks == {"shop_back": {"external": True, "name": "shop_back"}}
    assert found["blog"].needs == {"shop"}


def test_a_network_of_no_stack_is_defined_by_the_first_that_uses_it() -> None:
    attached = {"Networks": [{"Target": "n1"}]}
    network = NETWORK | {"Name": "shared", "Labels": None}
    found = apps(service("shop_x", task=attached), service("blog_x", "blog", task=attached), networks=[network])
    assert found["blog"].networks == {"shared": {"name": "shared"}}
    assert found["shop"].networks == {"shared": {"external": True, "name": "shared"}}


def test_secrets_stay_out_of_the_files() -> None:
    web = service("shop_web", Env=["DB_PASSWORD=one", "URL=http://u:two@db/", "PASSWORD_FILE=/x"])
    db = service("shop_db", Env=["DB_PASSWORD=other"], Args=["redis-server", "--requirepass", "three", "--token=four"])
    app = apps(web, db)["shop"]
    text = text_of(app)
    assert not any(value in text for value in ("one", "two", "three", "four", "other"))
    assert app.services["web"]["environment"]["PASSWORD_FILE"] == "/x"
    assert sorted(app.variables.values()) == ["four", "http://u:two@db/", "one", "other", "three"]


def test_folders_become_volumes_and_files_configs() -> None:
    def bind(source: str, target: str) -> dict[str, Any]:
        return {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}

    mounts = [bind("/srv/data", "/data"), bind("/srv/app.conf", "/etc/app.conf"), bind("/srv/tls.key", "/tls.key")]
    app = apps(service("shop_web", Mounts=mounts), tasks=[task("shop_web", "b")])["shop"]
    part = app.services["web"]
    assert part["volumes"] == ["web-data:/data:ro"]
    assert part["configs"] == [{"source": "app", "target": "/etc/app.conf"}]
    assert part["secrets"] == [{"source": "tls", "target": "/tls.key"}]
    (copy,) = app.copies
    assert copy.command.startswith("ssh root@old-2 ") and "tar -C /srv/data -c ." in copy.command


def test_a_config_is_a_file_beside_the_compose_file() -> None:
    given = {"ConfigID": "id-shop_site", "ConfigName": "shop_site", "File": {"Name": "/etc/site.conf", "Mode": 0o444}}
    app = apps(service("shop_web", Configs=[given]), configs=[config("shop_site", "listen 80\n")])["shop"]
    assert app.configs == {"site": {"file": "./site.conf"}} and app.files == {"site.conf": b"listen 80\n"}


def test_data_on_another_machine_stays_there() -> None:
    options = {"type": "nfs", "o": "addr=192.0.2.9,rw", "device": ":/films"}
    driver = {"DriverConfig": {"Name": "local", "Options": options}}
    mount = {"Type": "volume", "Source": "shop_films", "Target": "/films", "VolumeOptions": driver}
    app = apps(service("shop_web", Mounts=[mount]), tasks=[task("shop_web")])["shop"]
    assert app.volumes == {"films": {"driver_opts": options}} and app.copies == []
    assert app.preparations["Permissions on the hosts"] == ["fairway allow mount nfs://192.0.2.9/films --app shop"]


@pytest.mark.parametrize(
    ("driver", "command"),
    [
        ({}, 'tar -C "$(docker volume inspect -f "{{.Mountpoint}}" shop_x)" -c .'),
        ({"Options": {"type": "none", "o": "bind", "device": "/srv/x"}}, "tar -C /srv/x -c ."),
        ({"Name": "ceph"}, "docker run --rm -v shop_x:/from:ro busybox tar -C /from -c ."),
    ],
)
def test_a_volume_is_read_where_its_driver_has_it(driver: dict[str, Any], command: str) -> None:
    mount = {"Type": "volume", "Source": "shop_x", "Target": "/x", "VolumeOptions": {"DriverConfig": driver}}
    (copy,) = apps(service("shop_web", Mounts=[mount]), tasks=[task("shop_web")])["shop"].copies
    assert copy.command.endswith(command)
