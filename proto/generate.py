"""Compiles the .proto files in this folder. `--check` only reports whether the stubs are up to date."""

from __future__ import annotations

import importlib
import sys
import tempfile
from pathlib import Path

from proto.rules.callers import undeclared

FOLDER = Path(__file__).parent
WITH_SERVICES = ("control", "host")


def compile_into(target: Path) -> None:
    """Writes all stubs below `target`/proto. Raises RuntimeError if protoc rejects a file."""
    from grpc_tools import protoc

    root = FOLDER.parent
    for names, output_options in (
        (
            sorted(path.stem for path in FOLDER.glob("*.proto")),
            [f"--python_out={target}", f"--mypy_out=quiet:{target}"],
        ),
        (WITH_SERVICES, [f"--grpc_python_out={target}", f"--mypy_grpc_out=quiet:{target}"]),
    ):
        files = [f"proto/{name}.proto" for name in names]
        include = Path(protoc.__file__).parent / "_proto"
        arguments = ["protoc", f"-I{root}", f"-I{include}", *output_options, *files]
        if protoc.main(arguments) != 0:
            raise RuntimeError(f"protoc refused one of {', '.join(files)}; its message is above")


def read_stubs(folder: Path) -> dict[str, bytes]:
    """Returns the content of every stub in `folder`, by file name."""
    return {path.name: path.read_bytes() for path in sorted(folder.glob("*_pb2*.py*")) if path.is_file()}


def _report_undeclared() -> bool:
    """Prints the methods that have no access rule, and returns whether there are any."""
    has_undeclared = False
    for name in WITH_SERVICES:
        for service in importlib.import_module(f"proto.{name}_pb2").DESCRIPTOR.services_by_name.values():
            for method in undeclared(service.full_name, [method.name for method in service.methods]):
                sys.stderr.write(f"proto/rules/callers.py does not say who may call {method} of {service.name}\n")
                has_undeclared = True
    return has_undeclared


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        compile_into(Path(folder))
        new_stubs = read_stubs(Path(folder) / "proto")
    if "--check" in sys.argv[1:]:
        current_stubs = read_stubs(FOLDER)
        stale_names = sorted(
            name for name in new_stubs.keys() | current_stubs.keys() if new_stubs.get(name) != current_stubs.get(name)
        )
        if stale_names:
            sys.stderr.write(f"stubs are not up to date: {', '.join(stale_names)}; run: python -m proto.generate\n")
        return 1 if stale_names or _report_undeclared() else 0
    for name, content in new_stubs.items():
        (FOLDER / name).write_bytes(content)
    return 0


if __name__ == "__main__":
    sys.exit(main())
