"""Every command line that a message advises is one that the parser knows."""

import ast
import contextlib
import io
import re
from pathlib import Path

import pytest

from cli import arguments

ROOT = Path(arguments.__file__).parents[1]
PACKAGES = ("cli", "connection", "daemon", "net", "proto", "raft", "runtime", "spec", "storage")
VALUE = "1"  # stands for what a message fills in; options for numbers take it too
ADVICE = re.compile(r"`fairway ([^`]+)`|'fairway ([^']+)'|(?:: |^ +)fairway ([a-z][^;,()`\n]*)")
NOT_FOR_THE_PARSER = ("lab", "COMMAND", "is not installed")  # `fairway lab` has its own
FILLED_IN = re.compile(rf"(no command|does not take) '{VALUE}'")  # a message may fill in a verb or options


def texts(node):
    """Yields the strings below a node, without docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(each.value if isinstance(each, ast.Constant) else VALUE for each in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield re.sub(r"\{\w*\}|%s", VALUE, node.value)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def advised():
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        if "fairway " in (source := path.read_text()):
            for match in (match for text in texts(ast.parse(source)) for match in ADVICE.finditer(text)):
                yield (
                    re.split(rf" [|>#&]| \.\.\.|\. |  |(?<=[a-z]){VALUE}\b| --{VALUE}", match[match.lastindex])[0],
                    str(path.relative_to(ROOT)),
                )


def complaint(line):
    """Returns what the parser has against a line. Advice may leave out arguments, so they are filled in."""
    words = line.split()
    for _ in range(12):
        said = io.StringIO()
        with (
            contextlib.redirect_stderr(said),
            contextlib.redirect_stdout(io.StringIO()),
            contextlib.suppress(SystemExit),
        ):
            arguments.parse(words)
        first = said.getvalue().partition("\n")[0]
        if missing := re.search(r"(?:are required:|one of the arguments) ([^, ]+)|expected one argument", first):
            words.append(missing[1] if (missing[1] or "").startswith("-") else VALUE)
        elif choice := re.search(rf"invalid choice: '{VALUE}' \(choose from '([^']+)'", first):
            words[len(words) - 1 - words[::-1].index(VALUE)] = choice[1]
        else:
            break
    return "" if first.startswith("usage:") else first  # a family of commands prints its help


def test_every_advised_command_exists():
    lines = {line: path for line, path in advised() if not line.startswith(NOT_FOR_THE_PARSER)}
    complaints = {f"{path}: {line}": complaint(line) for line, path in lines.items()}
    assert len(lines) > 200
    wrong = [f"{where} -> {said}" for where, said in complaints.items() if said and not FILLED_IN.search(said)]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("line", ["node demote 1", "volume enlarge", "node drain --hard", "ls 1 1"])
def test_wrong_advice_is_found(line):
    assert complaint(line)
