#!/usr/bin/python3
"""Runs one member of the database: `member start`. Patroni and Fairway call the other commands."""

import base64
import json
import os
import shutil
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

SETTINGS, RUNNING_SETTINGS = Path("/etc/patroni.yml"), Path("/dev/shm/patroni.yml")
DATA = Path(os.environ["PGBACKREST_PG1_PATH"])
RESTORING, RESTORED = DATA.with_name("restoring"), DATA.with_name("restored")  # files that mark these states
HAS_REPOSITORY = bool(os.environ.get("PGBACKREST_REPO1_PATH"))
RESTORE_TO, RESTORE_FROM = os.environ.get("DB_RESTORE_TO", ""), os.environ.get("DB_RESTORE_FROM", "")
BACKUP_EVERY_S, FULL_BACKUP_EVERY_S = 24 * 3600, 7 * 24 * 3600
ROLE_POLL_S, BACKUP_POLL_S = 5, 300
API_S_MAX = 120
NO_STANZA, NO_BACKUP = 1, 2  # codes of `pgbackrest info`
CREATE_APP = r"""
\getenv password DB_APP_PASSWORD
set log_min_error_statement = panic;
select 'create role app login' where not exists (select from pg_roles where rolname = 'app') \gexec
alter role app password :'password';
select 'create database app owner app' where not exists (select from pg_database where datname = 'app') \gexec
"""


class RepositoryError(Exception):
    pass


def start() -> None:
    settings = yaml.safe_load(SETTINGS.read_text())
    # By address, since Patroni caches a name for ten minutes, and a task that restarts gets a new address.
    settings["restapi"]["connect_address"] = f"{socket.gethostbyname(socket.gethostname())}:8008"
    set_aside_incomplete_data()
    if not (DATA / "PG_VERSION").exists() and must_restore():
        if not RESTORE_TO and is_new_database():
            refuse_empty_start()  # here, or Patroni's traceback would hide the reason
        # Patroni uses this only for a new database. A member that joins copies the primary instead.
        recovery = {"restore_command": f'pgbackrest --stanza={RESTORE_FROM} archive-get %f "%p"'}
        if RESTORE_TO != "latest":
            recovery |= {"recovery_target_time": RESTORE_TO, "recovery_target_action": "promote"}
        method = {"command": "member restore", "no_params": True, "recovery_conf": recovery}
        settings["bootstrap"] |= {"method": "restore", "restore": method}
    RUNNING_SETTINGS.write_text(yaml.safe_dump(settings))
    if HAS_REPOSITORY:
        subprocess.Popen(["member", "back-up"])
    else:
        print("The database has no backups. To get them, create backup.env and deploy again.", flush=True)
    os.execvp("patroni", ["patroni", str(RUNNING_SETTINGS)])


def set_aside_incomplete_data() -> None:
    """A copy that was interrupted never starts, and an interrupted restore might end before its target."""
    if any(DATA.glob("*")) and (RESTORING.exists() or not (DATA / "global/pg_control").exists()):
        aside = DATA.with_name("incomplete")
        print(f"The data are incomplete. They are moved to {aside}, and fetched again.", flush=True)
        shutil.rmtree(aside, ignore_errors=True)
        DATA.rename(aside)
    RESTORING.unlink(missing_ok=True)
    sync_markers()


def sync_markers() -> None:
    folder = os.open(DATA.parent, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def must_restore() -> bool:
    """An empty database must not take the place of one that has backups, or that may have some."""
    try:
        return bool(RESTORE_TO or (HAS_REPOSITORY and backups()))
    except RepositoryError:
        return True


def is_new_database() -> bool:
    """Returns False also if etcd does not answer."""
    done = subprocess.run(["patronictl", "show-config"], capture_output=True, check=False)
    return not done.returncode and not done.stdout.strip()


def refuse_empty_start() -> None:
    backups()  # a repository that fails is the more likely reason
    sys.exit("This app has backups, so it does not start empty. Set DB_RESTORE_TO to `latest` or to a time.")


def restore() -> None:
    if not HAS_REPOSITORY:
        sys.exit("DB_RESTORE_TO is set, but there is no backup.env.")
    if not RESTORE_TO:
        refuse_empty_start()
    target = [] if RESTORE_TO == "latest" else ["--type=time", f"--target={RESTORE_TO}"]
    RESTORING.touch()
    sync_markers()
    pgbackrest("restore", f"--stanza={RESTORE_FROM}", *target)


def create_app() -> None:
    """Also runs after a restore, whose data may have the password of another cluster."""
    subprocess.run(["psql", "--quiet", "--set=ON_ERROR_STOP=1", "postgres"], input=CREATE_APP, text=True, check=True)
    if RESTORING.exists():
        RESTORING.rename(RESTORED)
        sync_markers()


def hand_over() -> None:
    """Patroni refuses unless a synchronous standby can take over."""
    status, text = patroni("/switchover", {"leader": os.environ["PATRONI_NAME"]})
    if status != 200:
        sys.exit(text)


def back_up() -> None:
    """Makes a backup whenever this member is the primary and the last one is a day old."""
    while True:
        if patroni("/primary")[0] != 200 or RESTORING.exists():
            time.sleep(ROLE_POLL_S)
            continue
        try:
            # After a restore, the newest backup may belong to the history that was given up.
            if kind := "full" if RESTORED.exists() else due_backup(backups()):
                pgbackrest("stanza-create")
                pgbackrest("backup", f"--type={kind}", "--start-fast")
                RESTORED.unlink(missing_ok=True)
                print(f"A {kind} backup is complete.", flush=True)
        except RepositoryError as error:
            if patroni("/primary")[0] == 200:  # else the next primary makes it
                print(f"the backup has failed: {error}", flush=True)
        time.sleep(BACKUP_POLL_S)


def due_backup(made: list[dict[str, Any]]) -> str:
    def is_older(kinds: tuple[str, ...], age_s: int) -> bool:
        return all(each["timestamp"]["start"] < time.time() - age_s for each in made if each["type"] in kinds)

    if is_older(("full",), FULL_BACKUP_EVERY_S):
        return "full"
    return "diff" if is_older(("full", "diff", "incr"), BACKUP_EVERY_S) else ""


def backups() -> list[dict[str, Any]]:
    (stanza,) = json.loads(pgbackrest("info", "--output=json"))
    if stanza["status"]["code"] not in (0, NO_STANZA, NO_BACKUP):
        raise RepositoryError(stanza["repo"][0]["status"]["message"])
    return list(stanza["backup"])


def pgbackrest(*arguments: str) -> str:
    command = ["pgbackrest", "--log-level-console=off", "--log-level-stderr=warn", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RepositoryError(" ".join(done.stderr.split()))
    return done.stdout


def patroni(path: str, body: dict[str, str] | None = None) -> tuple[int, str]:
    """Returns the status and text of this member's answer. The status is 0 if there is none."""
    login = f"{os.environ['PATRONI_RESTAPI_USERNAME']}:{os.environ['PATRONI_RESTAPI_PASSWORD']}"
    data = json.dumps(body).encode() if body else None
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
    request = urllib.request.Request(f"http://127.0.0.1:8008{path}", data, headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=API_S_MAX) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


if __name__ == "__main__":
    commands = {
        "start": start,
        "restore": restore,
        "create-app": create_app,
        "hand-over": hand_over,
        "back-up": back_up,
    }
    if sys.argv[1:2] not in [[name] for name in commands]:
        sys.exit(f"usage: member {'|'.join(commands)}")
    try:
        commands[sys.argv[1]]()
    except RepositoryError as failure:
        sys.exit(f"The backup repository has failed: {failure}")
