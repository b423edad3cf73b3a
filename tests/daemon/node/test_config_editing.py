"""One setting is changed in fairwayd.toml, and nothing else."""

from __future__ import annotations

import pytest

from daemon.node.config.editing import with_setting
from daemon.node.config.sections import ConfigError

NEW = 'volumes_folder = "/mnt/a \\"b\\" \\\\1"'
POOL = '[[storage.pools]]\nname = "fast"\npath = "/fast"\n'


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", f"\n[storage]\n{NEW}\n"),
        ('[storage]\n  volumes_folder = "/old" # why\nwatchdog = ""\n', f'[storage]\n{NEW}\nwatchdog = ""\n'),
        ('[storage] # disks\n# volumes_folder = "/x"\n', f'[storage] # disks\n{NEW}\n# volumes_folder = "/x"\n'),
        ('[host]\nname = "a"', f'[host]\nname = "a"\n[storage]\n{NEW}\n'),
        (POOL, f"{POOL}\n[storage]\n{NEW}\n"),
    ],
)
def test_the_rest_of_the_text_stays(before: str, after: str) -> None:
    assert with_setting(before, "storage", "volumes_folder", '/mnt/a "b" \\1') == after


@pytest.mark.parametrize("text", ['storage = {volumes_folder = "/old"}', 'storage.volumes_folder = "/old"', "[storage"])
def test_a_text_that_one_line_cannot_change_is_refused(text: str) -> None:
    with pytest.raises(ConfigError):
        with_setting(text, "storage", "volumes_folder", "/new")
