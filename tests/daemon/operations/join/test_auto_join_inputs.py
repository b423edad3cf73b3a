"""What a host that joins by itself reads: its settings, the token file, and a program's output."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import trio

from daemon.node.config.file import load
from daemon.node.config.sections import Config, ConfigError, JoinConfig
from daemon.node.errors import Refused
from daemon.node.host.discovery import Discovery
from daemon.node.identity import tokens
from daemon.node.ids import new_id
from daemon.operations.join.auto_join import read_token
from daemon.operations.join.discovery import Finder
from proto import objects_pb2 as objects
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.discovery import SimulatedDiscovery

TOKEN = tokens.create(new_id(), "", objects.NODE_ROLE_WORKER, 0, bytes(32))[1]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ('addresses = ["https://voter:7445"]', "is not an address"),
        ('addresses = ["exec:voters"]', "absolute path"),
        ('addresses = ["exec:/bin/voters \'a"]', "not closed"),
        ('addresses = "lan"', "a list of texts"),
        ('token_file = "/etc/token"', "without addresses"),
        ('labels = ["zone"]', "NAME=VALUE"),
        ('labels = ["trusted.db=yes"]', "cannot give itself"),
    ],
)
def test_wrong_settings_are_refused_with_their_line(tmp_path: Path, line: str, words: str) -> None:
    (tmp_path / "settings").write_text(f"[join]\n{line}\n")
    with pytest.raises(ConfigError, match=f":2: .*{words}"):
        load(tmp_path / "settings")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_token_is_read_as_editors_save_it(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "real").touch(0o600)
    (tmp_path / "real").write_bytes(f" {TOKEN}\r\n".encode(encoding))
    (tmp_path / "token").symlink_to("real")
    assert read_token(tmp_path / "token") == TOKEN


@pytest.mark.parametrize(
    ("text", "mode", "words"),
    [
        ("", 0o600, "is empty"),
        (TOKEN[:-9], 0o600, "copy"),
        (f"{TOKEN}\n\nGood for 24h", 0o600, "more than a token"),
        (TOKEN, 0o644, "chmod 600"),
        ("x" * 5000, 0o600, "larger than"),
    ],
    ids=["empty", "cut", "with prose", "public", "large"],
)
def test_a_token_file_that_cannot_be_used_is_explained(tmp_path: Path, text: str, mode: int, words: str) -> None:
    (tmp_path / "token").write_text(text)
    (tmp_path / "token").chmod(mode)
    with pytest.raises(Refused, match=words) as refused:
        read_token(tmp_path / "token")
    assert TOKEN.split("-")[3] not in refused.value.message


def test_a_pipe_in_place_of_the_token_file_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "token", 0o600)
    with pytest.raises(Refused, match="not a regular file"):
        read_token(tmp_path / "token")


@pytest.mark.parametrize(
    ("entry", "place", "problem"),
    [
        ("exec:/bin/echo '127.0.0.1:1'", "127.0.0.1:1", ""),
        ("exec:/bin/echo ::1", "[::1]:7445", ""),
        ("exec:/bin/false", None, "/bin/false ended with exit status 1"),
        ("exec:/bin/true", None, "/bin/true printed no address"),
        ("exec:/usr/bin/yes", None, "/usr/bin/yes printed more than 65536 bytes"),
    ],
)
def test_a_real_program_names_the_voters(entry: str, place: str | None, problem: str) -> None:
    finder = Finder(Config(join=JoinConfig(addresses=(entry,))), Discovery())
    assert trio.run(finder.find, lambda _: trio.sleep(0), []) == place
    assert "".join(each.message for each in finder.problems) == problem


def test_the_fake_has_the_real_signatures() -> None:
    assert_same_signatures(SimulatedDiscovery, Discovery)
