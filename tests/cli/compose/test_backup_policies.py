"""The forms of a volume's `x-fairway.backup`."""

from __future__ import annotations

import json

import pytest

from cli.main import main

NIGHTLY = "0 3 * * *"


@pytest.mark.parametrize(
    ("backup", "problem"),
    [
        ({"to": ["nas", "offsite"], "schedule": NIGHTLY}, ""),
        ([{"to": "nas"}], ""),
        ([{"to": ["nas", "usb"], "keep": {"last": 1}}, {"to": "offsite", "drill": NIGHTLY}], ""),
        ([], "backup.to is missing"),
        ({"to": []}, "backup.to is missing"),
        ({"to": ["nas", "nas"]}, "backup.to names nas again"),
        ({"to": ["nas", ["usb"]]}, "backup.to must be one value"),
        ({"to": ["nas", "offsite"], "schedule": "often"}, "backup.schedule: "),
        ([{"to": "nas"}, {"schedule": NIGHTLY}], "backup[1].to is missing"),
        ([{"to": ["nas", "usb"]}, {"to": "offsite", "schedule": "often"}], "backup[1].schedule: "),
        ([{"to": "nas"}, {"to": "offsite", "shedule": NIGHTLY}], "backup[1].shedule is not known"),
        (["nas", "offsite"], "backup[0] must be a mapping"),
        ({"to": [f"t{number}" for number in range(9)]}, "has 9 targets; the limit is 8"),
    ],
)
def test_render_names_each_problem_once(tmp_path, capsys, backup, problem):
    services = {"web": {"image": "static-web:1", "volumes": ["data:/data"]}}
    app = {"name": "shop", "services": services, "volumes": {"data": {"x-fairway": {"backup": backup}}}}
    (file := tmp_path / "compose.yaml").write_text(json.dumps(app))
    assert main(["render", "-q", "-f", str(file)]) == bool(problem)
    assert not problem or capsys.readouterr().err.count(problem) == 1
