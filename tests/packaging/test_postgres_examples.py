"""The mount paths in the examples for PostgreSQL, whose image has moved its volume in version 18."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
EXAMPLE = re.compile(r"image: postgres:(\d+)(?:(?!image:|```).)*?:(/var/lib/postgresql[\w/]*)", re.DOTALL)


def test_each_example_mounts_its_volume_where_its_image_has_one() -> None:
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*/*.yaml")]
    found = [(file, int(version), path) for file in files for version, path in EXAMPLE.findall(file.read_text())]
    assert {version < 18 for _, version, _ in found} == {True, False}
    for file, version, path in found:
        assert path == "/var/lib/postgresql" + "/data" * (version < 18), file
