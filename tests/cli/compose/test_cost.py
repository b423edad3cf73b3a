"""Small Compose files that stand for huge ones are refused before they cost much."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose import project
from cli.compose.problems import ComposeRefused
from tests.cost import capped

LONG = "a" * 500_000
WEB = "services:\n  web:\n    image: web\n"


def lines(form: str, count: int = 1500) -> str:
    return "".join(form.replace("#", str(number)) + "\n" for number in range(count))


PROJECTS = {
    "aliases": {"compose.yaml": f"x-a: &a {LONG[:100_000]}\n{WEB}    command: [{'*a,' * 20_000}]"},
    "merged aliases": {
        "compose.yaml": "x-0: &a0 {k: v}\n"
        + "".join(f"x-{n + 1}: &a{n + 1} {{<<: {{k: [{f'*a{n},' * 20}]}}}}\n" for n in range(8))
        + WEB
    },
    "variables": {".env": f"A={LONG}", "compose.yaml": f"{WEB}    command:\n" + lines("    - x#$A")},
    "variables of variables": {".env": f"A={LONG}\n" + lines("B#=x$A"), "compose.yaml": WEB},
    "extends": {
        ".env": f"A={LONG}",
        "compose.yaml": f"{WEB}    command: [$A, $A, $A, $A]\n" + lines("  s#: {extends: web}", 400),
    },
    "env files": {
        "a.env": f"A={LONG}\n" + lines("B#=x$A", 10),
        "compose.yaml": WEB + lines("  s#: {image: web, env_file: a.env}", 400),
    },
    "port ranges": {"compose.yaml": f"{WEB}    ports:\n" + lines("    - 1000-1999:1000-1999", 20_000)},
    **{
        f"short {key}": {
            "compose.yaml": f"x-a: &a\n{lines(form, 900)}{WEB}" + lines(f"  s#: {{image: a, {key}: *a}}", 490)
        }
        for key, form in {"ports": "- '1#'", "volumes": "- /a#:/b#", "depends_on": "- s#", "links": "- s#"}.items()
    },
    "includes": {
        "compose.yaml": "include: [0.yaml]",
        **{f"{n}.yaml": f"include: [{f'{n + 1}.yaml,' * 10}]" for n in range(9)},
        "9.yaml": WEB,
    },
}


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project_that_multiplies_itself_is_refused(tmp_path: Path, name: str) -> None:
    for file, text in PROJECTS[name].items():
        (tmp_path / file).write_text(text)
    with capped(name), pytest.raises(ComposeRefused, match="more than"):
        project.load([tmp_path / "compose.yaml"], {})


def test_exposed_ranges_are_not_expanded_past_the_limit(tmp_path: Path) -> None:
    text = f"{WEB}    expose:\n" + lines("    - 1-1000/p#")
    with capped("expose"), pytest.raises(ComposeRefused, match=r"expose\[2\] is beyond the limit of 1000 ports"):
        project.parse(text, "compose.yaml", tmp_path, {})


def test_services_are_not_read_far_past_the_size_of_an_app(tmp_path: Path) -> None:
    text = f"x-a: &a {LONG[:60_000]}\nservices:\n" + lines("  s#: {image: a, labels: {a: *a}}", 490) + "  last: {a: 1}"
    with pytest.raises(ComposeRefused, match="have over 1440 KiB of settings together") as refused:
        project.parse(text, "compose.yaml", tmp_path, {})
    assert "last.a" not in str(refused.value)


def test_many_unknown_keys_are_reported_quickly(tmp_path: Path) -> None:
    text = f"x-a: &a\n{lines('  environmen#: 1', 200)}services:\n" + lines("  s#: {<<: *a, image: a}", 250)
    with capped("unknown keys"), pytest.raises(ComposeRefused, match="did you mean environment"):
        project.parse(text, "compose.yaml", tmp_path, {})


RULES = {
    "long pattern": [f"HostRegexp(`{'(a|b)' * 5}{'a.' * 4000}a+.test`)"],
    "names beside patterns": [
        *(f"Host({','.join(f'`h{n}-{m}.a.test`' for m in range(50))})" for n in range(10)),
        *(f"HostRegexp(`^x{n}[a-z]{{60}}.a.test`)" for n in range(200)),
    ],
}


@pytest.mark.parametrize("name", RULES)
def test_the_host_names_of_traefik_labels(tmp_path: Path, name: str) -> None:
    labels = [f"traefik.http.routers.r{number}.rule={rule}" for number, rule in enumerate(RULES[name])]
    text = f"{WEB}    labels: {labels}\n    x-fairway: {{http: {{port: 80, from_labels: true}}}}"
    with capped(name):
        assert project.parse(text, "compose.yaml", tmp_path, {}).spec.services["web"].http.routes
