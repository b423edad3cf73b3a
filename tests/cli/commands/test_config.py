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
        ("use_api_socket: true", 1, "compose.yaml:1: services.x-ray.use_api_socket"),
        ("ports: ['80:80']}, b: {image: a, ports: ['80:80']", 1, "publishes 80/tcp"),
        ("deploy: {mode: replicated-job}, x-fairway: {schedule: {cron: 0 25 * * *}}", 1, "cron"),
        ("secrets: [file, variable]", 0, "warning: compose.yaml:2: secrets.file.file"),
        ("secrets: [file], user: $UNSET, hostname: a b", 1, "is not a host name"),
        ("hostname: a.$UNSET", 0, "is not a host name"),
        ("init: true}, b: {image: 'a:$UNSET'", 0, "services.b.image"),
        ("x-fairway: {http: {port: 80, routes: [{hosts: [a.$UNSET.test]}]}}", 0, "hosts"),
        ("x-notes: b", 0, ""),
    ],
)
def test_validation_fails_unless_a_problem_comes_from_what_this_machine_lacks(
    folder: Path, capsys: pytest.CaptureFixture[str], written: str, code: int, said: str
) -> None:
    secrets = "secrets: {file: {file: missing}, variable: {environment: UNSET}}"
    (folder / "compose.yaml").write_text(f"services: {{x-ray: {{image: a, {written}}}}}\n{secrets}")
    assert main(["config", "-q"]) == code
    assert said in capsys.readouterr().err


def test_a_service_is_validated_with_the_others_that_it_names(folder: Path) -> None:
    web = "{image: a, x-fairway: {http: {port: 80, routes: [{backends: [{service: b, port: 80}]}]}}}"
    (folder / "compose.yaml").write_text(f"services: {{web: {web}, b: {{image: a}}}}")
    assert [main(["render", "-q", name]) for name in ("web", "wep")] == [0, 1]


@pytest.mark.parametrize("form", ["", "raw"])
@pytest.mark.parametrize("text", ["# note\rA=1\rB=2\r", "A=1\rB=2\n", "A=1\r\r\nB=2"])
def test_cr_ends_a_line_of_an_env_file(folder: Path, capsys: pytest.CaptureFixture[str], text: str, form: str) -> None:
    (folder / "a.env").write_bytes(text.encode())
    web = {"image": "a", "env_file": [{"path": "a.env", "format": form}]}
    (folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    assert json.loads(run(capsys, "render", "-o", "json"))["services"]["web"]["environment"] == {"A": "1", "B": "2"}
