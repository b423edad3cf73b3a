"""The worst texts that fit the limits cost the daemon little CPU time and memory."""

from __future__ import annotations

import contextlib
import random
import re
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from daemon.access.audit.masking import safe_command
from daemon.agent.load.prometheus_text import value_of
from daemon.operations.maintenance.runs import chosen_nodes
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import MaintenanceSpec
from proto.rules import cron
from spec import constraints
from spec.container import looks_secret
from spec.http.certificates import bundle_in
from spec.http.htpasswd import read_users
from spec.maintenance.runs import HOSTS_MAX, run_problems
from spec.nginx import names_nginx
from spec.references import reference_problem
from spec.secret_variables import variable_from
from spec.service import SERVICE
from spec.template_keys import filled_container
from spec.templates import Subject, fill
from spec.webhook_bodies import headers_in, template_problem
from tests.cost import capped
from tests.spec.generated import KEYS, read, with_changed_value
from tests.tiers import scaled

CHARACTERS = 120_000  # nearly the most that a variable may have
# Each with a text of the kind that it reads.
PARSERS: dict[str, tuple[Callable[[str], object], str]] = {
    "password in a URL": (lambda text: looks_secret("A", text), "a://b:c/"),
    "constraint": (constraints.parse, "node.labels.a == b c"),
    "cron": (cron.parse, "1,2-3 * * * *"),
    "time zone": (cron.parse_zone, "a.b/c"),
    "image": (reference_problem, "a.b/c-d:1"),
    "nginx": (lambda text: names_nginx(objects.ContainerSpec(image=text)), "/nginx:1/"),
    "template": (lambda text: fill(text, Subject("a", "b", {})), '{{print (.Task.ID) "a"}}'),
    "webhook body": (lambda text: template_problem(text, {}), '[ "{{.Text}}"]'),
    "webhook headers": (headers_in, "a: b\n"),
    "htpasswd": (lambda text: read_users(text.encode()), "a:$5$b$c"),
    "PEM": (lambda text: bundle_in(text.encode()), "-----BEGIN CERTIFICATE-----\na"),
    "metric": (lambda text: value_of(text, "a", {}), 'a {b="c", d} 1'),
    "audited command": (lambda text: safe_command([text]), 'token="a://b:c'),
}


def stretched(text: str, start: int, count: int) -> str:
    """Repeats `count` of its words and signs up to the limit, which is what makes a pattern backtrack."""
    pieces = pieces_of(text)
    unit = "".join(pieces[start : start + count]) or " "
    return "".join([*pieces[:start], unit * (CHARACTERS // len(unit)), *pieces[start + count :]])


def pieces_of(text: str) -> list[str]:
    return re.findall(r"\w+|-+|\W", text)


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_reads_its_stretched_example(name: str) -> None:
    parse, example = PARSERS[name]
    for start in range(length := len(pieces_of(example))):
        for count in range(1, length + 1) if start == 0 else (1,):
            with capped(f"{count} pieces from {start}"), contextlib.suppress(ValueError):
                parse(stretched(example, start, count))


def test_keys_with_stretched_values_are_read_checked_and_compared() -> None:
    def grown(value: Any) -> Any:
        if value and isinstance(value, dict):
            name = chance.choice(sorted(value))
            return {**value, name: grown(value[name])}
        if value and isinstance(value, list):
            return [grown(chance.choice(value))]
        start = chance.randint(0, len(pieces_of(str(value))))
        return stretched(str(value), start, chance.randint(0, 3)) + chance.choice(["", "!"])

    for seed in range(0, len(KEYS), scaled(4, 1)):
        chance, key = random.Random(seed), KEYS[seed]
        file = with_changed_value(key, grown)
        with capped(f"{key} with seed {seed}"):
            app, problems = read(file)
            for spec in () if problems else app.services.values():
                SERVICE.all_changes(objects.ServiceSpec(), spec)


def routes(count: int, **keys: Any) -> dict[str, Any]:
    return {"x-fairway": {"http": {"port": 80, "routes": [{"hosts": [f"h{n}.test"], **keys} for n in range(count)]}}}


NAMES = [f"n{number}" for number in range(20_000)]
CROWDS = {
    "huge number": {"pids_limit": "1e999999"},
    "list": {"dns_opt": NAMES},
    "networks": {"networks": NAMES},
    "devices": {"devices": [f"a.com/b={name}" for name in NAMES]},
    "kinds of devices": {"devices": [f"a.com/{name}=0" for name in NAMES]},
    "names of devices": {"x-fairway": {"devices": [{"kind": "a.com/b", "names": NAMES}] * 2}},
    "large patterns": routes(1000, path_pattern=r"/\pL{25}"),
    "patterns that are too large": routes(1000, path_pattern=r"/\pL{999}"),
    "long patterns": routes(8, redirects=[{"pattern": "a." * 60_000}]),
    "redirects": routes(500, redirects=[{"pattern": "^/.{99}", "replacement": "/"}] * 16),
}


@pytest.mark.parametrize("name", CROWDS)
def test_a_service_with_many_entries(name: str) -> None:
    with capped(name):
        read({"name": "shop", "services": {"web": {"image": "web", **CROWDS[name]}}})


TEMPLATES = {  # with the number of variables that have it
    "labels as text": ("{{eq 1" + " .Service.Labels" * 7000 + "}}", 4),
    "long arguments": ("{{and" + " (print .Service.Labels.a 1)" * 4500 + "}}", 4),
    "long formats": ("{{len (printf .Service.Labels.a)}}", 10_000),
    "long results": ("a{{.Service.Labels.a}}", 15_000),
    "misspellings": ("{{.Task.a .Node.bc .Service.emaN .Node.emantsoH", 9000),
}


@pytest.mark.parametrize("name", TEMPLATES)
def test_the_templates_of_a_container(name: str) -> None:
    text, count = TEMPLATES[name]
    container = objects.ContainerSpec(environment=dict.fromkeys(NAMES[:count], text))
    with capped(name):
        filled = filled_container(container, Subject("a", "b", {"a": "%" * CHARACTERS, **dict.fromkeys(NAMES, "")}))
    assert filled.ByteSize() < 2 << 20


@pytest.mark.parametrize(("end", "value"), [(" ", "a/b"), ("", "a%2Fb")])
def test_a_secret_after_many_schemes(end: str, value: str) -> None:
    prefix = "://" * 40_000 + end
    with capped("the variable"):
        assert variable_from(objects.FileMount(prefix=prefix), b"a/b") == prefix + value


def test_more_routes_than_a_cluster_takes_are_refused_unchecked() -> None:
    web = {"image": "web", **routes(110, hosts=NAMES[:50])}
    (problem,) = read({"name": "shop", "services": {"a": web, "b": web}})[1]
    assert "11000 routes" in problem


@pytest.mark.parametrize(
    ("selectors", "is_accepted"),
    [
        (NAMES[:HOSTS_MAX], True),
        (["a!=b,*"] * 50, True),
        (["a!=b,*"] * 1000, False),
        ([",".join(["n1"] * 1000)] * 300, False),
        ([f"*[{name}{'a-z' * 1300}]*" for name in NAMES[:100]], False),
    ],
)
def test_the_hosts_of_a_maintenance_run(selectors: list[str], is_accepted: bool) -> None:
    nodes = [objects.Node(meta=objects.Meta(id=name, name=name)) for name in NAMES[:HOSTS_MAX]]
    spec = MaintenanceSpec(hosts=selectors, reboot=True)
    with capped("the selectors", 2):
        assert bool(run_problems(spec, b"")) != is_accepted
        assert not is_accepted or len(chosen_nodes(Mock(table=lambda _: nodes), spec)) == HOSTS_MAX
