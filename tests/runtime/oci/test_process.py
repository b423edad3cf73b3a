"""What is given to `exec` or a hook replaces that setting of the container, and no other."""

from __future__ import annotations

from copy import deepcopy

import pytest

from runtime.errors import InvalidRequest
from runtime.images.users import ProcessUser
from runtime.oci.process import for_exec

KILL = ["CAP_KILL"]
FIRST = {
    "args": ["serve"],
    "terminal": False,
    "env": ["HOME=/root", "MODE=a=b"],
    "cwd": "/srv",
    "user": {"uid": 0, "gid": 0},
    "capabilities": {"bounding": KILL, "effective": KILL, "permitted": KILL},
    "noNewPrivileges": True,
}
ANN = ProcessUser(7, 8, (9,), "/home/ann")
AS_ANN = {
    "user": {"uid": 7, "gid": 8, "additionalGids": [9]},
    "capabilities": {"bounding": KILL, "effective": [], "permitted": []},
}
DEFAULTS = {"command": ["serve"], "environment": {}, "user": None, "working_dir": "", "tty": False}


@pytest.mark.parametrize(
    ("given", "changed"),
    [
        ({"command": ["ls", "-l"]}, {"args": ["ls", "-l"]}),
        ({"working_dir": "/etc"}, {"cwd": "/etc"}),
        ({"environment": {"NEW": "1"}}, {"env": ["HOME=/root", "MODE=a=b", "NEW=1"]}),
        ({"environment": {"MODE": ""}}, {"env": ["HOME=/root", "MODE="]}),
        ({"tty": True}, {"terminal": True, "env": [*FIRST["env"], "TERM=xterm"]}),
        ({"tty": True, "environment": {"TERM": "vt100"}}, {"terminal": True, "env": [*FIRST["env"], "TERM=vt100"]}),
        ({"user": ANN}, {**AS_ANN, "env": ["HOME=/home/ann", "MODE=a=b"]}),
        ({"user": ANN, "keeps_home": True}, AS_ANN),
        ({"user": ANN, "environment": {"HOME": "/own"}}, {**AS_ANN, "env": ["HOME=/own", "MODE=a=b"]}),
    ],
)
def test_an_option_replaces_the_setting_of_the_container(given, changed):
    first = deepcopy(FIRST)
    made = for_exec(first, **DEFAULTS | given)
    assert made | {"env": sorted(made["env"])} == FIRST | changed
    assert first == FIRST


def test_a_terminal_keeps_the_type_of_the_container_but_not_its_size():
    made = for_exec({"env": ["TERM=vt100"], "consoleSize": {"width": 1}}, **DEFAULTS | {"tty": True})
    assert made == {"args": ["serve"], "terminal": True, "env": ["TERM=vt100"]}


@pytest.mark.parametrize(
    "given",
    [{"command": []}, {"working_dir": "etc"}, *({"environment": each} for each in ({"": ""}, {"A=": ""}, {"A": "\0"}))],
)
def test_an_invalid_option_is_refused(given):
    with pytest.raises(InvalidRequest):
        for_exec(FIRST, **DEFAULTS | given)
