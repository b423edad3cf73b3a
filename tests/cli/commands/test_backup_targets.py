"""The file with the credentials of a backup target."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.commands.backup_targets import _variables
from connection.failure import CommandFailed


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("a#b$c", "a#b$c"),
        ("#a", "#a"),
        ("a  # in the vault", "a"),
        ('"a # b"', "a # b"),
        ("'a' # it's in the 'vault'", "a"),
        (' "a"b" ', 'a"b'),
        ('"a', '"a'),
        (" # none", ""),
    ],
)
def test_a_comment_after_a_value_is_read_as_a_shell_does(tmp_path: Path, written: str, value: str) -> None:
    (tmp_path / "keys").write_text(f"export AWS_KEY={written}\r\n")
    assert _variables("read", str(tmp_path / "keys")) == {"AWS_KEY": value}


def test_a_comment_after_the_password_is_refused(tmp_path: Path) -> None:
    (tmp_path / "keys").write_text('export RESTIC_PASSWORD="made-up-password-1"  # in the vault\n')
    with pytest.raises(CommandFailed, match="line 1: move the comment") as failure:
        _variables("read", str(tmp_path / "keys"))
    assert "made-up" not in str(failure.value)
