"""Packs the source tree's folders into one package, `fairway`, for a wheel. The other settings are in setup.cfg.

A development install leaves the folders where they are, so that editors and type checkers find `net`, `cli` and so on.
"""

from __future__ import annotations

import shutil

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py
from setuptools.command.editable_wheel import editable_wheel

CODE = ("proto", "spec", "raft", "net", "storage", "runtime", "daemon", "connection", "cli", "lab", "web")
DATA = ("docs", "examples", "packaging")


def packages(*folders: str) -> list[str]:
    return find_packages(include=[pattern for folder in folders for pattern in (folder, f"{folder}.*")])


class FreshBuild(build_py):
    """Builds from scratch, because setuptools packs whatever an earlier build left behind, such as moved folders."""

    def run(self) -> None:
        if not self.editable_mode:
            shutil.rmtree(self.build_lib, ignore_errors=True)
        super().run()


class InPlace(editable_wheel):
    def finalize_options(self) -> None:
        self.distribution.packages = packages("fairway", *CODE, "bench")
        self.distribution.package_dir = {}
        super().finalize_options()


setup(
    packages=["fairway", *(f"fairway.{name}" for name in (*packages(*CODE), *DATA))],
    package_dir={f"fairway.{folder}": folder for folder in (*CODE, *DATA)},
    cmdclass={"build_py": FreshBuild, "editable_wheel": InPlace},
)
