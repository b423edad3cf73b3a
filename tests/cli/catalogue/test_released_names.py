"""Every command and option of a release is still accepted."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from cli import arguments
from cli.catalogue.aliases import ALIASES
from cli.catalogue.families import LISTED
from cli.catalogue.overview import GROUPS, full_help
from tests.system.releases import COMMITS, source_tree

# Runs in the release's tree. For each spelling and choice of each argument, it prints a command line and the
# function that runs it.
LINES_OF_A_RELEASE = """
import json
from cli import arguments
from cli.catalogue.families import COMMANDS
from cli.catalogue.form_options import options_of

def spellings(option):
    is_flag = str(option.settings.get("action")).startswith("store_") or option.settings.get("nargs") == 0
    for name in (*option.names, *option.also):
        for value in option.settings.get("choices", ["1"]):
            yield [name] * name.startswith("-") + [value] * (not is_flag)

for command in COMMANDS:
    named = [each for each in options_of(command) if each.names[0].startswith("-")]
    placed = [each for each in options_of(command) if each not in named]
    needed = [each for each in named if each.settings.get("required")]
    first = lambda options: [word for each in options for word in next(spellings(each))]
    fewest = first(each for each in placed if each.settings.get("nargs") in (None, "+"))
    for words in [first(placed), fewest, *([*words, *fewest] for each in named for words in spellings(each))]:
        line = [*command.path.split(), *first(needed), *words]
        print(json.dumps([line, arguments.parse(line).run.partition(":")[2]]))
"""
MERGED_FUNCTIONS = {"ls_states": "ls"}


@pytest.mark.parametrize("version", ["0.7.0", "0.12.2", "0.13.1"])
def test_every_command_and_option_is_accepted(version, tmp_path_factory):
    tree = source_tree(COMMITS[version], tmp_path_factory.getbasetemp())
    environment = os.environ | {"PYTHONPATH": str(tree)}
    printed = subprocess.check_output([sys.executable, "-c", LINES_OF_A_RELEASE], cwd=tree, env=environment)
    lines = [json.loads(each) for each in printed.splitlines()]
    assert len(lines) > 1000
    for line, function in lines:
        assert arguments.parse(line).run.endswith(f":{MERGED_FUNCTIONS.get(function, function)}"), line


def test_help_fits_on_one_screen(fairway):
    lines = fairway("--help").out.splitlines()
    assert 10 < len(lines) < 24
    assert max(map(len, lines)) <= 80


def test_help_all_lists_every_command_and_no_alias(fairway):
    ended = fairway("help", "all")
    assert (ended.code, ended.out) == (0, full_help())
    assert sorted(" ".join(GROUPS.values()).split()) == sorted({path.split()[0] for path in LISTED})
    names = {line.split("  ")[1] for line in ended.out.splitlines() if line.startswith("  ")}
    assert names >= LISTED.keys()
    assert names.isdisjoint({*ALIASES, "volume backups", "image push"})
    assert "push" not in fairway("image", "--help").out


def test_backup_ls_needs_a_volume_or_a_target(server, fairway):
    ended = fairway("backup", "ls")
    assert (ended.code, "--volume" in ended.err, server.requests) == (2, True, [])
