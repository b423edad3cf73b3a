#!/usr/bin/python3
"""Runs one member of a three-member PostgreSQL cluster under Patroni, with backups by pgBackRest.

`member start` is the container's command. Patroni and Fairway call the other commands.
"""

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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from archive import Archive, Refused, pgbackrest

SETTINGS, RUNNING_SETTINGS = Path("/etc/patroni.yml"), Path("/dev/shm/patroni.yml")
DATA = Path(os.environ["PGBACKREST_PG1_PATH"])
RESTORING = DATA.with_name("restoring")  # exists while the data are those of an unfinished restore
MEMBERS = ("db1", "db2", "db3")
HAS_REPOSITORY = bool(os.environ.get("PGBACKREST_REPO1_PATH"))
APP = os.environ.get("PGBACKREST_STANZA", "")
RESTORE_TO, RESTORE_FROM = os.environ.get("DB_RESTORE_TO", ""), os.environ.get("DB_RESTORE_FROM", APP)
# Patroni takes these from etcd only, since all members must agree on them.
SHARED_PARAMETERS = (
    *("max_connections", "max_locks_per_transaction", "max_prepared_transactions", "max_replication_slots"),
    *("max_wal_senders", "max_worker_processes", "track_commit_timestamp", "wal_keep_size", "wal_level"),
)
POLL_S, BACKUP_POLL_S, BACKUP_RETRY_S = 10, 600, 60
ARCHIVE_LAG_S_MAX = 120
REQUEST_S_MAX, ETCD_S_MAX = 120, 30
HAND_OVER_POLL_S, HAND_OVER_S_MAX = 0.1, 60
CREATE_APP = r"""
\getenv password DB_APP_PASSWORD
set log_min_error_statement = panic;
select 'create role app login' where not exists (select from pg_roles where rolname = 'app') \gexec
alter role app password :'password';
select 'create database app owner app' where not exists (select from pg_database where datname = 'app') \gexec
"""

Settings = dict[str, Any]


def start() -> None:
    settings = yaml.safe_load(SETTINGS.read_text())
    # Advertise an IP address, since Patroni caches a name for ten minutes, and a restarted task gets a new address.
    settings["restapi"]["connect_address"] = f"{socket.gethostbyname(socket.gethostname())}:8008"
    shared, parameters = settings["bootstrap"]["dcs"], settings["postgresql"]["parameters"]
    shared["postgresql"] = {"parameters": {key: parameters[key] for key in SHARED_PARAMETERS if key in parameters}}
    set_aside_incomplete_data()
    is_empty = not (DATA / "PG_VERSION").exists()
    while not (stored := stored_settings()) and is_empty and (names := members_with_possible_data()):
        say(f"Waiting for {' and '.join(names)}: a new database is made only when all three members have no data.")
        time.sleep(1)
    if stored:
        if (desired_settings := shared | {key: stored[key] for key in stored.keys() & {"pause"}}) != stored:
            command = ["patronictl", "edit-config", "--force", "--quiet", "--replace=-"]
            subprocess.run(command, input=yaml.safe_dump(desired_settings), text=True, check=True)
        if is_empty:
            del settings["bootstrap"]  # this member must clone the database, even if etcd loses its record of it
    elif is_empty:  # the first member makes the database, and the others copy it
        settings["bootstrap"] |= first_start()
    elif HAS_REPOSITORY and Archive(APP).backups:
        say("etcd does not know which member has every commit, so this one first replays the archive.")
        settings["postgresql"]["recovery_conf"] = from_archive(APP)
    RUNNING_SETTINGS.write_text(yaml.safe_dump(settings))
    subprocess.Popen(["member", "watch"])
    if HAS_REPOSITORY:
        subprocess.Popen(["member", "back-up"])
    else:
        say("The database has no backups. To get them, create backup.env and deploy again.")
    os.execvp("patroni", ["patroni", str(RUNNING_SETTINGS)])


def stored_settings() -> Settings:
    """Returns the settings in etcd, which are empty until the database exists. Waits for etcd."""
    command = ["timeout", str(ETCD_S_MAX), "patronictl", "show-config"]
    while (result := subprocess.run(command, capture_output=True, check=False)).returncode:
        say("Waiting for etcd. It needs two tasks of db-etcd, and all three at its first start.")
        time.sleep(1)
    return yaml.safe_load(result.stdout) or {}


def members_with_possible_data() -> list[str]:
    """Records that this member is empty, and returns those that have not done so. etcd may have lost its data."""
    request("db-etcd:2379/v3/kv/put", etcd_key(f"empty/{os.environ['PATRONI_NAME']}"))
    return [name for name in MEMBERS if not etcd_entry(f"empty/{name}")]


def set_aside_incomplete_data() -> None:
    """Moves incomplete data aside.

    A copy that was interrupted never starts, and an interrupted restore might end before its target.
    """
    if any(DATA.glob("*")) and (RESTORING.exists() or not (DATA / "global/pg_control").exists()):
        incomplete_path = DATA.with_name("incomplete")
        say(f"The data are incomplete. They are moved to {incomplete_path}, and fetched again.")
        shutil.rmtree(incomplete_path, ignore_errors=True)
        DATA.rename(incomplete_path)
    mark_restoring(False)


def mark_restoring(restoring: bool) -> None:
    RESTORING.touch() if restoring else RESTORING.unlink(missing_ok=True)
    folder = os.open(RESTORING.parent, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def first_start() -> Settings:
    """Returns Patroni's settings for a restore, if one is asked for. Without them, it makes an empty database."""
    if not RESTORE_TO:
        if HAS_REPOSITORY and Archive(APP).backups:
            raise Refused("This app has backups, so it does not start empty. Set DB_RESTORE_TO to a time or `latest`.")
        return {}
    if not HAS_REPOSITORY:
        raise Refused("DB_RESTORE_TO is set, but there is no backup.env.")
    recovery = from_archive(RESTORE_FROM)
    until_s = None
    if RESTORE_TO != "latest":
        moment = subprocess.run(["date", "-ud", RESTORE_TO, "+%s.%N|%F %T.%N+00"], capture_output=True, check=False)
        if moment.returncode:
            raise Refused('DB_RESTORE_TO must be `latest`, or a time such as "2026-12-30 14:05:00+01".')
        seconds, text = moment.stdout.decode().strip().split("|")
        until_s = float(seconds)
        recovery |= {"recovery_target_time": text, "recovery_target_action": "promote"}
    backup, timeline = Archive(RESTORE_FROM).plan_restore(until_s)
    recovery["recovery_target_timeline"] = "current" if timeline == backup.timeline else str(timeline)
    method = {"command": f"member restore {backup.label}", "no_params": True, "recovery_conf": recovery}
    return {"method": "restore", "restore": method}


def from_archive(app: str) -> Settings:
    return {"restore_command": f'pgbackrest --stanza={app} archive-get %f "%p"'}


def restore(label: str) -> None:
    mark_restoring(True)
    pgbackrest("restore", f"--stanza={RESTORE_FROM}", f"--set={label}", "--target-timeline=current")


def create_app(*_connection: str) -> None:
    """Sets up the app's user and database.

    Also runs after a restore, whose data may have the password of another cluster.
    """
    subprocess.run(["psql", "--quiet", "--set=ON_ERROR_STOP=1", "postgres"], input=CREATE_APP, text=True, check=True)
    mark_restoring(False)


def hand_over() -> None:
    """Hands the primary role to another member. Patroni refuses unless a synchronous standby can take over."""
    login = f"{os.environ['PATRONI_RESTAPI_USERNAME']}:{os.environ['PATRONI_RESTAPI_PASSWORD']}"
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
    name = os.environ["PATRONI_NAME"]
    if not is_primary():
        raise Refused(f"{name} is not the primary.")
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(request, "127.0.0.1:8008/switchover", {"leader": name}, headers)
        while is_primary():
            if answer.done():
                raise Refused(answer.result()[1])
            time.sleep(HAND_OVER_POLL_S)
        # Delete the switchover request, which has had its effect. While it is in etcd, the other standby sleeps for 2 s
        # before it follows the new primary, whose commits wait for that standby.
        request("db-etcd:2379/v3/kv/deleterange", etcd_key("failover"))
    until_s = time.monotonic() + HAND_OVER_S_MAX
    while not any(
        member["name"] != name and (member["role"], member["state"]) == ("leader", "running") for member in members()
    ):
        if time.monotonic() > until_s:
            raise Refused("No other member has taken over; `patronictl list` shows their state.")
        time.sleep(1)


def is_primary() -> bool:
    return request("127.0.0.1:8008/primary")[0] == 200


def members() -> list[Settings]:
    """Returns the cluster's members, or an empty list while Patroni or etcd does not answer."""
    status, text = request("127.0.0.1:8008/cluster")
    return [{"state": ""} | member for member in json.loads(text)["members"]] if status == 200 else []


def etcd_key(name: str) -> Settings:
    return {"key": base64.b64encode(f"/service/db/{name}".encode()).decode()}


def etcd_entry(name: str) -> Settings:
    """Returns the key's entry, or an empty dict if the key is missing or etcd does not answer."""
    status, text = request("db-etcd:2379/v3/kv/range", etcd_key(name))
    return dict(*json.loads(text).get("kvs", ())) if status == 200 else {}


def watch() -> None:
    """Logs each problem at every poll while it lasts. The alerts in compose.yaml match these lines."""
    abandoned_revision = ""
    while True:
        time.sleep(POLL_S)
        status, text = request("127.0.0.1:8008/primary")
        if status == 200:
            if not any(standby["state"] == "streaming" for standby in json.loads(text).get("replication", ())):
                say("commits are waiting: no standby replicates")
            if archive_lag_s() > ARCHIVE_LAG_S_MAX:
                say("the log is not archived: see the errors of pgBackRest")
        elif status and not (DATA / "PG_VERSION").exists():
            abandoned_revision = clear_abandoned_start(abandoned_revision)


def archive_lag_s() -> float:
    try:
        return max(time.time() - marker.stat().st_mtime for marker in DATA.glob("pg_wal/archive_status/*.ready"))
    except (OSError, ValueError):  # no segment waits for archiving, or one has just been archived
        return 0


def clear_abandoned_start(previous_revision: str) -> str:
    """Clears the lock (etcd's key `initialize`) of an abandoned initialisation.

    A member that is stopped while it creates the database leaves the lock behind, and all members would wait for ever.
    If no member is initialising, returns the lock's revision, and deletes the lock if the previous call returned that
    same revision.
    """
    key, lock = etcd_key("initialize"), etcd_entry("initialize")
    if not lock or lock.get("value") or {member["state"] for member in members()} != {"stopped"}:
        return ""
    if lock["mod_revision"] == previous_revision:
        say("The first start was interrupted, and begins again.")
        unchanged = key | {"target": "MOD", "mod_revision": previous_revision}
        request("db-etcd:2379/v3/kv/txn", {"compare": [unchanged], "success": [{"request_delete_range": key}]})
    return str(lock["mod_revision"])


def back_up() -> None:
    """Makes the backups that are due while this member is the primary."""
    next_s, known_timeline = 0.0, 0
    while True:
        time.sleep(POLL_S / 2)
        status, text = request("127.0.0.1:8008/primary")
        timeline = json.loads(text).get("timeline") if status == 200 and not RESTORING.exists() else 0
        if not timeline or (timeline == known_timeline and time.monotonic() < next_s):
            continue
        known_timeline = timeline
        try:
            if kind := Archive(APP).due_backup(timeline):
                # Until its first checkpoint, a new primary seems to be on the old timeline.
                subprocess.run(["psql", "--quiet", "--command=checkpoint"], check=False)
                pgbackrest("stanza-create")
                pgbackrest("backup", f"--type={kind}", "--start-fast")
                say(f"A {kind} backup is complete.")
            next_s = time.monotonic() + BACKUP_POLL_S
        except Refused as refused:
            say(f"the backup has failed: {refused}")
            next_s = time.monotonic() + BACKUP_RETRY_S


def request(url: str, body: Settings | None = None, headers: dict[str, str] | None = None) -> tuple[int, str]:
    """Returns the status and text of the answer. The status is 0 if there is none."""
    http_request = urllib.request.Request(f"http://{url}", json.dumps(body).encode() if body else None, headers or {})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            http_request, timeout=REQUEST_S_MAX
        ) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def say(line: str) -> None:
    print(line, flush=True)


if __name__ == "__main__":
    functions: list[Any] = [start, restore, create_app, hand_over, watch, back_up]
    commands = {function.__name__.replace("_", "-"): function for function in functions}
    if sys.argv[1:2] not in [[name] for name in commands]:
        sys.exit(f"usage: member {'|'.join(commands)}")
    try:
        commands[sys.argv[1]](*sys.argv[2:])
    except Refused as refusal:
        sys.exit(str(refusal))
