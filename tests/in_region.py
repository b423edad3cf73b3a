"""Runs any command over the connection that `cli.regions.in_region` gives: `python -m tests.in_region REGION ...`."""

from __future__ import annotations

import sys
from typing import Any

import pytest

import cli.main
from cli import connection, regions
from connection.cluster import Cluster

_CHOOSE, _MAKE = connection.choose_target, Cluster.__init__


def direct(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The commands that follow go to that region. An empty name ends that."""
    blocks = []

    def chosen(*arguments: Any) -> Any:
        monkeypatch.setattr(Cluster, "__init__", redirected)
        return _CHOOSE(*arguments)

    def redirected(self: Cluster, *arguments: Any, **options: Any) -> None:
        monkeypatch.setattr(Cluster, "__init__", _MAKE)
        blocks.append(regions.in_region(Cluster(*arguments, **options), name))
        vars(self).update(vars(blocks[-1].__enter__()))

    monkeypatch.setattr(connection, "choose_target", chosen if name else _CHOOSE)


if __name__ == "__main__":
    direct(pytest.MonkeyPatch(), sys.argv[1])
    sys.exit(cli.main.main(sys.argv[2:]))
