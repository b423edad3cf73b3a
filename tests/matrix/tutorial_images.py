"""Real Gitea and PostgreSQL under the tutorial's image names, set up by the variables of the official images."""

from __future__ import annotations

import shutil
from pathlib import Path

from lab import debian_packages
from lab.conda_programs import program
from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, RootFilesystem, archive
from tests.volumes.database_images import PROGRAMS, postgres_root

GITEA = r"""#!/bin/sh -e
mkdir -p /data/gitea/custom/conf
{
    printf '[cron.update_checker]\nENABLED = false\n'
    env | sed -n 's/^GITEA__//p' | while IFS== read -r name value; do
        case $name in *__FILE) name=${name%__FILE} value=$(cat "$value") ;; esac
        printf '[%s]\n%s = %s\n' "${name%%__*}" "${name#*__}" "$value"
    done
} >/data/gitea/custom/conf/app.ini
chown -R git /data
exec su git -c 'exec /usr/bin/gitea web'
"""
POSTGRES = f"""#!/bin/sh -e
chown service "$PGDATA"
chmod 700 "$PGDATA"
exec su service -c 'set -e; PATH={PROGRAMS}:/usr/bin
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    initdb -N -E UTF8 -U "$POSTGRES_USER" --pwfile "$POSTGRES_PASSWORD_FILE"
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    echo "create database $POSTGRES_USER" | postgres --single postgres
fi
exec postgres -h "*" -k /tmp'
"""


def write(names: list[str], folder: Path) -> list[Path]:
    """An archive for each name."""
    files = []
    for name in names:
        is_gitea = "gitea" in name
        root, script = (_gitea_root(), GITEA) if is_gitea else (postgres_root(), POSTGRES)
        root.add_text("usr/bin/start", script, 0o755)
        own = ("GITEA_WORK_DIR=/data/gitea",) if is_gitea else ("PGDATA=/var/lib/postgresql/data", "PGHOST=/tmp")
        environment = (f"PATH={PROGRAMS}:/usr/bin", f"IMAGE={name}", *own)
        settings = ImageSettings(name, ("start",), environment, stop_signal="SIGINT", architecture=ARCHITECTURE)
        files.append(folder / f"image-{len(files)}.tar")
        files[-1].write_bytes(archive(settings, root))
    return files


def _gitea_root() -> RootFilesystem:
    root = base_root()
    for path in (program("gitea"), *(Path(shutil.which(name) or name) for name in ("git", "curl"))):
        debian_packages.add_program(root, path, f"usr/bin/{path.name}")
    root.add_text("etc/passwd", "root:x:0:0::/root:/bin/sh\ngit:x:1000:1000::/data:/bin/sh\n")
    root.add_text("etc/group", "root:x:0:\ngit:x:1000:\n")
    return root
