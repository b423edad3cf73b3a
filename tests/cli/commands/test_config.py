"""`fairway render` without a verb: what Compose files say together."""

import json
from pathlib import Path

import pytest

from cli.main import main

FILES = {
    "compose.yaml": """\
name: shop
services:
  web:
    image: web:${TAG:-1}
    command: [echo, "$$HOME"]
    depends_on: [db]
    volumes: [./conf:/etc/web, data:/data]
  db: {image: db, profiles: [full]}
volumes: {data: , unused: }
""",
    "more.yaml": "services:\n  web:\n    user: app\n    depends_on: !reset []\n",
    ".env": "TAG=2\n",
}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PWD", str(tmp_path))
    for name in ("COMPOSE_FILE", "COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME", "TAG"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


def run(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    assert main(arguments) == 0, capsys.readouterr().err
    return capsys.readouterr().out


def test_the_options_of_compose_stand_before_or_after_the_word(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["-f", "compose.yaml", "--file=more.yaml", "-p", "other", "--profile", "full"]
    before = run(capsys, *options, "config", "--format", "json")
    assert before == run(capsys, "config", *options, "-o", "json")
    data = json.loads(before)
    assert (data["name"], sorted(data["services"])) == ("other", ["db", "web"])
    assert (data["services"]["web"]["image"], data["services"]["web"]["user"]) == ("web:2", "app")


def test_what_it_prints_is_read_the_same_again(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    printed = run(capsys, "--profile", "full", "config")
    assert '"$$HOME"' in printed or "- $$HOME" in printed
    (folder / "again.yaml").write_text(printed)
    assert run(capsys, "config", "again.yaml", "--profile", "full") == printed


def test_lists(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    every = ("--profile", "full", "config")
    assert run(capsys, *every, "--services") == "db\nweb\n"
    assert run(capsys, *every, "--images") == "db\nweb:2\n"
    assert run(capsys, *every, "--volumes") == "data\n"
    assert run(capsys, *every, "--networks") == "default\n"
    assert run(capsys, *every, "--profiles") == "full\n"
    assert "TAG=2\n" in run(capsys, *every, "--environment")
    assert run(capsys, "config", "--variables").split()[-3:] == ["TAG", "false", "1"]
    assert run(capsys, "config", "db", "--services") == "db\n"
    assert run(capsys, *every, "-q") == ""


def test_each_key_is_explained_with_its_line(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    said = json.loads(run(capsys, "--profile", "full", "config", "--explain", "-o", "json"))
    by_key = {each["key"]: each for each in said}
    assert (by_key["services.web.image"]["file"], by_key["services.web.image"]["line"]) == ("compose.yaml", 4)
    assert "volume" in by_key["services.web.volumes"]["meaning"]
    assert "services.web.networks" not in by_key
    assert run(capsys, "--profile", "full", "config", "--explain").startswith("LINE ")


def test_variables_and_paths_stay_as_they_are_written(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    printed = run(capsys, "--profile", "full", "config", "--no-interpolate", "--no-path-resolution")
    assert "image: web:${TAG:-1}" in printed
    assert "source: ./conf" in printed
    run(capsys, "--profile", "full", "config", "--output", "out.json", "--format", "json")
    assert json.loads((folder / "out.json").read_text())["name"] == "shop"


def test_what_is_wrong_is_said_with_its_line(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config", "-q"]) == 1
    assert capsys.readouterr().err == (
        "fairway: compose.yaml:6: services.web.depends_on.db names the service 'db', "
        "which is there with --profile full only\n"
    )


def test_with_a_verb_it_is_about_the_configs_of_a_cluster(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--socket", str(folder / "none.sock"), "config", "ls"]) == 3
    assert "list configs" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("written", "code", "said"),
    [
        ("comand: b", 1, "services.x-ray.comand is not known; did you mean command?"),
        ("x-fairwey: {}", 1, "did you mean x-fairway?"),
        ("x-fairway: {statefull: true}", 1, "did you mean stateful?"),
        ("deploy: {x-fairway: {stateful: true}}", 1, "x-fairway has no effect here"),
        ("use_api_socket: true", 0, "warning: compose.yaml:1: services.x-ray.use_api_socket"),
        ("x-notes: b", 0, ""),
    ],
)
def test_validation_fails_for_unknown_keys_and_warns_of_what_else_a_deploy_refuses(
    folder: Path, capsys: pytest.CaptureFixture[str], written: str, code: int, said: str
) -> None:
    (folder / "compose.yaml").write_text(f"services: {{x-ray: {{image: a, {written}}}}}")
    assert main(["config", "-q"]) == code
    assert said in capsys.readouterr().err
