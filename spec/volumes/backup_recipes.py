"""Names the backup recipes, such as `x-fairway: {backup: postgres}`, and turns their scripts into commands."""

from __future__ import annotations

import glob
import itertools
from copy import deepcopy
from pathlib import PurePosixPath

from proto.containers_pb2 import Hook
from proto.data_backups_pb2 import BackupHooks
from proto.objects_pb2 import ContainerSpec
from spec.volumes.recipes.mongodb import MONGODB
from spec.volumes.recipes.mysql import MARIADB, MYSQL
from spec.volumes.recipes.postgres import POSTGRES
from spec.volumes.recipes.recipe import COMMON
from spec.volumes.recipes.sqlite import SQLITE
from spec.volumes.recipes.valkey import VALKEY

SUBPATH = "FAIRWAY_SUBPATH"  # the variable that tells a recipe's `load` which folder of the volume the task mounts
# The tests in tests/volumes restore backups of these images. Other publishers' images use different folders and
# variables.
_RECIPE_BY_IMAGE = {
    **dict.fromkeys(("library/postgres", "postgis/postgis", "timescale/timescaledb", "pgvector/pgvector"), "postgres"),
    "library/mariadb": "mariadb",
    "library/mysql": "mysql",
    "library/mongo": "mongodb",
    **dict.fromkeys(("valkey/valkey", "library/redis"), "valkey"),
}
_DATABASES = {"timescaledb-ha", *(image.partition("/")[2] for image in _RECIPE_BY_IMAGE)}

RECIPES = {
    "postgres": POSTGRES,
    "mariadb": MARIADB,
    "mysql": MYSQL,
    "mongodb": MONGODB,
    "sqlite": SQLITE,
    "valkey": VALKEY,
}


def recipe_for(image: str) -> str:
    """Returns the name of the recipe that is known to work for the image, or ""."""
    return _RECIPE_BY_IMAGE.get("/".join(_publisher_and_name(image)), "")


def is_database(image: str) -> bool:
    """Returns whether the image is named after a database server, regardless of its publisher."""
    return _publisher_and_name(image)[1] in _DATABASES


def _publisher_and_name(image: str) -> tuple[str, str]:
    """Returns the image's publisher and name. Ignores the registry, which may be a mirror."""
    *_, publisher, name = f"library/{image.partition('@')[0]}".split("/")
    is_registry = "." in publisher or ":" in publisher or publisher == "localhost"
    return "library" if is_registry else publisher, name.partition(":")[0]


def has_dump(hooks: BackupHooks) -> bool:
    return hooks.HasField("dump") or bool(hooks.recipe)


def dumped_names(hooks: BackupHooks) -> tuple[str, ...]:
    """Returns the name patterns of the files in a dump that the host makes itself. Other dumps have none."""
    return RECIPES[hooks.recipe].file_names if hooks.recipe in RECIPES else ()


def with_commands(hooks: BackupHooks, container: ContainerSpec, volume_path: str) -> BackupHooks:
    """Returns a copy of `hooks` with its recipe's commands filled in. `volume_path` is the volume's mount point."""
    filled = deepcopy(hooks)
    if (recipe := RECIPES.get(hooks.recipe)) is None:
        return filled
    environment = {"FAIRWAY_VOLUME": volume_path, "FAIRWAY_MOUNTS": "\n".join(_mounts_within(container, volume_path))}
    arguments = [word for arg in container.command.values for word in (arg.split() if arg.startswith("--") else [arg])]
    arguments = [word for arg in arguments for word in (arg.split("=", 1) if arg.startswith("--port=") else [arg])]
    for option, value in itertools.pairwise(arguments):
        if option in ("--port", "--requirepass"):
            environment[f"FAIRWAY_{option[2:].upper()}"] = value

    def hook(script: str) -> Hook:
        return Hook(command=["sh", "-c", f"{COMMON}{recipe.setup}{script}"], environment=environment)

    filled.dump.CopyFrom(hook(recipe.dump))
    filled.load.CopyFrom(hook(f"{recipe.ready}\n{recipe.load}"))
    filled.ready.CopyFrom(hook(recipe.ready))
    filled.exclude.extend(recipe.exclude)
    return filled


def _mounts_within(container: ContainerSpec, volume_path: str) -> list[str]:
    """Returns relative `find` patterns for the mounts nested in the volume.

    Their content is not part of the volume, so a load must not change it.
    """
    volume_root = PurePosixPath(volume_path)
    targets = (PurePosixPath(mount.target) for mount in container.mounts)
    return [
        glob.escape(str(path.relative_to(volume_root))).replace("\\", "\\\\")
        for path in targets
        if volume_root in path.parents
    ]
