"""Images of Debian 12's PostgreSQL. The packages are unpacked, not installed."""

from __future__ import annotations

from pathlib import Path

from lab import debian_packages
from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, RootFilesystem, archive
from tests.system.cluster import Cluster

PROGRAMS = "/usr/lib/postgresql/15/bin"


def postgres_root() -> RootFilesystem:
    tree = debian_packages.unpack_packages("postgresql", ["postgresql-15", "postgresql-client-15", "tzdata"])
    root = base_root()
    libraries = (
        f"usr/lib/postgresql/15/lib/{name}.so" for name in ("amcheck", "dict_snowball", "libpqwalreceiver", "plpgsql")
    )
    add_files(root, tree, f"{PROGRAMS[1:]}/*", *libraries, "usr/share/postgresql/15/**/*", "usr/share/zoneinfo/UTC")
    return root


def add_files(root: RootFilesystem, tree: Path, *patterns: str) -> None:
    for pattern in patterns:
        for path in filter(Path.is_file, tree.glob(pattern)):
            target = str(path.relative_to(tree))
            if path.read_bytes().startswith(b"\x7fELF"):
                debian_packages.add_program(root, path, target, tree)
            else:
                root.add_file(target, path)


def load(cluster: Cluster, name: str, root: RootFilesystem, *options: str) -> None:
    """Returns when every host has the image. Its user, 999:999, is called `service`."""
    environment = (f"PATH={PROGRAMS}:/usr/bin", "PGDATA=/data/postgres", "PGHOST=/tmp", "PGDATABASE=postgres")
    root.folders["data"] = 0o1777
    file = cluster.folder / "image.tar"
    file.write_bytes(archive(ImageSettings(name, ("sh",), environment, "999:999", architecture=ARCHITECTURE), root))
    cluster.fairway("image", "load", str(file), *options)
    file.unlink()
    count = len(cluster.lab.hosts())
    listing = ("image", "ls", *options)
    cluster.wait(lambda: all(len(image["node_ids"]) == count for image in cluster.json(*listing)), "all have it")
