"""Defines the dump and load scripts behind backup recipes such as `x-fairway: {backup: postgres}`.

The scripts run in `sh` with the tools and variables of the official images. A `load` restores a dump, and must accept
those that any earlier release of Fairway made. It runs against a server that has just initialised an empty volume and
is restarted afterwards. That server's accounts have the current passwords, which the load preserves. The output of a
`load` is shown to the operator.
"""

from __future__ import annotations

import glob
import itertools
from copy import deepcopy
from dataclasses import dataclass
from pathlib import PurePosixPath

from proto.containers_pb2 import Hook
from proto.data_backups_pb2 import BackupHooks
from proto.objects_pb2 import ContainerSpec

SUBPATH = "FAIRWAY_SUBPATH"  # the variable that tells a recipe's `load` which folder of the volume the task mounts
# The tests in tests/volumes restore backups of these images. Other publishers' images use different folders and
# variables.
_RECIPE_BY_IMAGE = {
    **dict.fromkeys(("library/postgres", "postgis/postgis", "timescale/timescaledb", "pgvector/pgvector"), "postgres"),
    "library/mariadb": "mariadb",
    **dict.fromkeys(("valkey/valkey", "library/redis"), "valkey"),
}
_DATABASES = {"timescaledb-ha", *(image.partition("/")[2] for image in _RECIPE_BY_IMAGE)}

_COMMON = r"""
fail() { echo "error: $*" >&2; exit 1; }
secret() { if [ -n "$1" ]; then printf %s "$1"; elif [ -n "$2" ]; then cat "$2"; fi; }
program() { command -v "$1" || command -v "$2" || fail "the image has neither $1 nor $2"; }
retry() {
  tries=600
  until "$@" >/dev/null 2>&1; do
    tries=$((tries - 1))
    [ $tries -gt 0 ] || { "$@" >/dev/null; fail "the database does not answer"; }
    sleep 0.5
  done
}
end_of_dump() { echo "SELECT 'end of dump';"; }
loaded_whole() { [ "$(tail -n 1)" = "end of dump" ] || fail "the dump was not loaded to its end"; }
old_passwords() {
  [ -z "$1" ] || echo "these accounts have the passwords that they had at the time of the backup: $1." \
    "If an app uses another one now, set it with ALTER USER"
}
"""


@dataclass(frozen=True)
class Recipe:
    """Holds the backup scripts for one kind of database.

    `ready` waits until the server answers. `setup` is prepended to `dump`, `ready` and `load`.

    `exclude` lists the files that the dump replaces. The folders of database servers are recognised by their content
    instead (storage/server_folders.py).

    If `file_names` is set, the dump is an archive of such files, which the host unpacks before the service starts
    (storage/file_dumps.py). Only hosts with an older build then use `load`.
    """

    setup: str
    dump: str
    ready: str
    load: str
    exclude: tuple[str, ...] = ()
    file_names: tuple[str, ...] = ()
    in_memory: bool = False  # the server holds all its data in memory


# While the official images initialise a volume, a temporary server runs that does not listen on TCP.
# Client variables may point at another server, so the address is read from the server's own lock file.
_POSTGRES = Recipe(
    setup=r"""
for name in $(env | sed -n 's/^\(PG[A-Z_]*\)=.*/\1/p'); do
  case $name in PGDATA | PGHOST | PGPORT | PGPASSFILE | PG_*) ;; *) unset "$name" ;; esac
done
case $PGHOST in *,* | [!/]*) unset PGHOST ;; esac
find_server() {
  [ -r "$PGDATA/postmaster.pid" ] || return 0
  export PGPORT="$(sed -n 4p "$PGDATA/postmaster.pid")" PGHOST="$(sed -n 5p "$PGDATA/postmaster.pid")"
  case $PGHOST in [/@]*) ;; *) PGHOST=127.0.0.1 ;; esac
}
find_server
export PGUSER="$(secret "$POSTGRES_USER" "$POSTGRES_USER_FILE")"
export PGPASSWORD="$(secret "$POSTGRES_PASSWORD" "$POSTGRES_PASSWORD_FILE")"
: "${PGUSER:=postgres}"
export PGOPTIONS="-c default_transaction_read_only=off -c statement_timeout=0"
sql() { psql -XqAt -v ON_ERROR_STOP=1 "$@"; }
listens() { find_server && pg_isready -h 127.0.0.1 && find_server && sql -d template1 -c 'SELECT 1'; }
""",
    # Tablespaces are left out of the dump unless all are in the volume and outside the server's data folder, because
    # only then does a restore find an empty folder for each.
    dump=r"""
option=$(sql -d template1 -v volume="${FAIRWAY_VOLUME%/}/" <<'END'
SELECT DISTINCT '--no-tablespaces' FROM pg_tablespace, concat(pg_tablespace_location(oid), '/') AS path
WHERE path <> '/' AND (strpos(path, :'volume') <> 1 OR strpos(path, current_setting('data_directory') || '/') = 1)
END
) || exit
pg_dumpall $option --clean --if-exists --quote-all-identifiers -l template1 && end_of_dump
""",
    ready="retry listens",
    # TimescaleDB's triggers and jobs must be paused during the load. Setting that for all roles covers every database.
    load=r"""
accounts="FROM pg_authid WHERE rolpassword IS NOT NULL"
present=$(sql -d template1 -c "SELECT array_agg(rolname) $accounts") &&
  passwords=$(sql -d template1 -c "SELECT format('ALTER ROLE %I PASSWORD %L;', rolname, rolpassword) $accounts") &&
  timescale=$(sql -d template1 -c "SELECT 1 FROM pg_settings WHERE name LIKE 'timescaledb.%' LIMIT 1") || exit
[ -z "$timescale" ] || sql -d template1 -c 'ALTER ROLE ALL SET timescaledb.restoring = on' || exit
sql -d template1 <<'END' || exit
SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname), format('DROP DATABASE %I', datname)
FROM pg_database WHERE datname NOT IN ('template0', 'template1') \gexec
CREATE DATABASE postgres TEMPLATE template0;
END
{
  while IFS= read -r line; do
    case $line in
    "DROP ROLE IF EXISTS \"$PGUSER\";" | "CREATE ROLE \"$PGUSER\";") ;;
    '\connect '*) printf '%s\n' "$passwords" "$line" && break ;;
    *) printf '%s\n' "$line" ;;
    esac
  done
  cat
} | sql -d postgres | loaded_whole || exit
[ -z "$timescale" ] || sql -d template1 -c 'ALTER ROLE ALL RESET timescaledb.restoring' || exit
old_passwords "$(echo "SELECT string_agg(rolname, ', ') $accounts AND rolcanlogin AND rolname <> ALL (:'present')" |
  sql -d template1 -v present="${present:-"{}"}")"
""",
)
_MARIADB = Recipe(
    setup=r"""
export MYSQL_PWD="$(secret "${MARIADB_ROOT_PASSWORD:-$MYSQL_ROOT_PASSWORD}" \
  "${MARIADB_ROOT_PASSWORD_FILE:-$MYSQL_ROOT_PASSWORD_FILE}")"
unset MYSQL_HOST MARIADB_HOST MYSQL_TCP_PORT
client=$(program mariadb mysql) || exit
own="--protocol=socket --host=localhost -uroot"
sql() { "$client" $own -BN --max-allowed-packet=1G "$@"; }
listens() { answer=$(sql -e 'SELECT @@skip_networking') && [ "$answer" = 0 ]; }
""",
    # The new volume has its own accounts for root and for the image's health check, with passwords of their own.
    # --dump-history fails for a table that is versioned by transaction instead of by time.
    dump=r"""
set -- "$(program mariadb-dump mysqldump)" $own --max-allowed-packet=1G
by_time=$(sql -e "SELECT MIN(data_type = 'timestamp') FROM information_schema.columns
  WHERE generation_expression = 'ROW START'") || exit
history=$([ "$by_time" != 0 ] && "$1" --help | grep -q -e --dump-history && echo --dump-history)
"$@" $history --all-databases --ignore-database=mysql --ignore-database=sys --add-drop-database --single-transaction \
  --routines --events --hex-blob || exit
echo 'USE mysql;'
set -- "$@" --no-create-info --replace --complete-insert --skip-add-locks --skip-disable-keys --skip-lock-tables mysql
"$@" global_priv --where="User NOT IN ('root', 'healthcheck', 'mariadb.sys')" &&
  "$@" db tables_priv columns_priv procs_priv proxies_priv roles_mapping servers && end_of_dump
""",
    ready="retry listens",
    load=r"""
sql -re "SELECT CONCAT('DROP DATABASE \`', REPLACE(schema_name, '\`', '\`\`'), '\`;') FROM information_schema.schemata
  WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')" | sql || exit
sql -e "SET GLOBAL max_allowed_packet = 1073741824" || exit
accounts="FROM mysql.global_priv WHERE JSON_VALUE(Priv, '$.authentication_string') <> ''"
present=$(sql -re "SELECT GROUP_CONCAT(QUOTE(User)) FROM mysql.global_priv") &&
  passwords=$(sql -re "SELECT CONCAT('UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, ''$.plugin'', ',
    QUOTE(JSON_VALUE(Priv, '$.plugin')), ', ''$.authentication_string'', ',
    QUOTE(JSON_VALUE(Priv, '$.authentication_string')), ') WHERE User = ', QUOTE(User),
    ' AND Host = ', QUOTE(Host), ';') $accounts") || exit
sql --binary-mode | loaded_whole || exit
printf '%s\n' "$passwords" | sql 2>/dev/null || fail "the accounts cannot be given their present passwords"
old_passwords "$(sql -e "SELECT IFNULL(GROUP_CONCAT(DISTINCT User SEPARATOR ', '), '')
  $accounts AND User NOT IN ($present)")"
""",
)
# The load is a full synchronisation from a second server, which works with and without an append-only file.
# The second server loads the modules of the first, which may come from an entrypoint or a configuration file.
_VALKEY = Recipe(
    setup=r"""
password=${VALKEYCLI_AUTH:-${REDISCLI_AUTH:-${FAIRWAY_REQUIREPASS:-${VALKEY_PASSWORD:-$REDIS_PASSWORD}}}}
client=$(program valkey-cli redis-cli) || exit
unset VALKEYCLI_AUTH REDISCLI_AUTH
cli() { "$client" -p "${FAIRWAY_PORT:-6379}" "$@"; }
case $(cli ping 2>&1) in PONG) ;; *) [ -z "$password" ] || export REDISCLI_AUTH="$password" ;; esac
says() { cli info "$1" | grep -q "^$2"; }
order() { [ "$(cli "$@")" = OK ] || fail "the server has refused $1"; }
""",
    dump=r"""
says persistence loading:0 || fail "$(cli ping 2>&1); is its password in REDISCLI_AUTH?"
cli --rdb -
""",
    ready="retry says persistence loading:0",
    load=r"""
server=$(program valkey-server redis-server) && work=$(mktemp -d -p "$FAIRWAY_VOLUME") || exit
trap 'kill -9 $source; rm -rf "$work"' EXIT
cat >"$work/dump.rdb" || exit
cli module list >"$work/modules"
set --
while IFS= read -r word; do
  case $word in
  name) file= ;;
  path) IFS= read -r file && read -r word && [ -f "$file" ] && set -- "$@" --loadmodule "$file" ;;
  ?*) [ ! -f "$file" ] || set -- "$@" "$word" ;;
  esac
done <"$work/modules"
cause() { sed -n '/Loading RDB/,$ s/^[^#]* # //p' "$work/log" | grep -m 1 . || tail -n 1 "$work/log"; }
"$server" --dir "$work" --bind 127.0.0.1 --port 16390 --save '' --repl-diskless-sync-delay 0 --databases 1024 \
  "$@" >"$work/log" 2>&1 &
source=$!
cli config set masterauth '' >/dev/null
order replicaof 127.0.0.1 16390
until says replication master_link_status:up; do
  kill -0 $source 2>/dev/null || fail "the dump cannot be read: $(cause)"
  sleep 0.2
done
order replicaof no one
until says persistence aof_rewrite_in_progress:0 && says persistence aof_rewrite_scheduled:0 &&
  says persistence rdb_bgsave_in_progress:0; do sleep 0.2; done
order save
""",
    exclude=("**/dump.rdb", "**/temp-*.rdb", "**/temp-*.aof", "**/appendonly.aof", "**/appendonlydir"),
    in_memory=True,
)
_SQLITE_NAMES = ("*.db", "*.sqlite", "*.sqlite3")
# The dump is a tar archive of consistent copies, ending with an empty file that proves it complete. Folders and
# links with the names of databases are in it too, since `exclude` leaves them out of the volume's other files.
_SQLITE = Recipe(
    setup=r"""
command -v sqlite3 >/dev/null || fail "the image has no sqlite3"
cd "$FAIRWAY_VOLUME" || exit
is_database() { [ "$(head -c 15 "$1" 2>/dev/null | tr -d '\000')" = "SQLite format 3" ]; }
search() {
  printf '%s\n' "$FAIRWAY_MOUNTS" | {
    while IFS= read -r mount; do [ -z "$mount" ] || set -- -path "./$mount" -prune -o "$@"; done
    find . -name '.fairway-*' -prune -o "$@"
  }
}
databases() { search -type f \( NAMES \) -print; }
others() { search ! -type f ! -type s \( NAMES \) -print -prune; }
check_unmounted() { case $FAIRWAY_MOUNTS in *"${1#./}/"*) fail "$1 has the name of a database, and a mount" ;; esac; }
""".replace("NAMES", " -o ".join(f"-name '{name}'" for name in _SQLITE_NAMES)),
    dump=r"""
work=$(mktemp -d 2>/dev/null || mktemp -d -p "$PWD" .fairway-XXXXXX) || exit
trap 'rm -rf "$work"' EXIT
databases >"$work/list" && [ -s "$work/list" ] || fail "the volume has no file named *.db, *.sqlite or *.sqlite3"
others | while IFS= read -r file; do
  check_unmounted "$file"
  mkdir -p "$work/files/${file%/*}" && cp -a "$file" "$work/files/$file" || fail "$file cannot be copied"
done || exit
while IFS= read -r file; do
  if is_database "$file"; then
    sqlite3 -bail "$file" '.timeout 60000' 'BEGIN' 'SELECT count(*) FROM sqlite_master' ".backup $work/copy" >/dev/null
  else
    cp "$file" "$work/copy"
  fi </dev/null || fail "$file cannot be copied"
  mkdir -p "$work/files/${file%/*}" && mv "$work/copy" "$work/files/$file" || exit
  rm -f "$work/files/$file-wal" "$work/files/$file-shm" "$work/files/$file-journal"
  chmod "$(stat -c %a "$file")" "$work/files/$file" && chown "$(stat -c %u:%g "$file")" "$work/files/$file" 2>/dev/null
done <"$work/list"
: >"$work/end" && tar -C "$work" -cf - files end
""",
    ready="",
    load=r"""
work=$(mktemp -d -p "$PWD" .fairway-XXXXXX) || exit
trap 'rm -rf "$work"' EXIT
tar -C "$work" -xpf - && cat >/dev/null || exit
[ -e "$work/end" ] || fail "the dump was not loaded to its end"
(cd "$work/files" && others) >"$work/list" || exit
while IFS= read -r file; do
  check_unmounted "$file"
  mkdir -p "${file%/*}" && rm -rf "$file" && mv "$work/files/$file" "$file" || fail "$file cannot be restored"
done <"$work/list"
(cd "$work/files" && databases) >"$work/list" || exit
while IFS= read -r file; do
  if is_database "$file" && is_database "$work/files/$file"; then
    mv "$work/files/$file" "$work/copy" && sqlite3 -bail "$file" '.timeout 60000' ".restore '$work/copy'"
  else
    mkdir -p "${file%/*}" && mv -f "$work/files/$file" "$file"
  fi </dev/null || fail "$file cannot be restored"
done <"$work/list"
""",
    exclude=(
        *(f"**/{name}{end}" for name in _SQLITE_NAMES for end in ("", "-wal", "-shm", "-journal")),
        ".fairway-??????",
    ),
    file_names=_SQLITE_NAMES,
)
RECIPES = {"postgres": _POSTGRES, "mariadb": _MARIADB, "sqlite": _SQLITE, "valkey": _VALKEY}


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


def with_commands(hooks: BackupHooks, container: ContainerSpec, volume_path: str) -> BackupHooks:
    """Returns a copy of `hooks` with its recipe's commands filled in. `volume_path` is the volume's mount point."""
    filled = deepcopy(hooks)
    if (recipe := RECIPES.get(hooks.recipe)) is None:
        return filled
    environment = {"FAIRWAY_VOLUME": volume_path, "FAIRWAY_MOUNTS": "\n".join(_mounts_within(container, volume_path))}
    arguments = [word for arg in container.command.values for word in (arg.split() if arg.startswith("--") else [arg])]
    for option, value in itertools.pairwise(arguments):
        if option in ("--port", "--requirepass"):
            environment[f"FAIRWAY_{option[2:].upper()}"] = value

    def hook(script: str) -> Hook:
        return Hook(command=["sh", "-c", f"{_COMMON}{recipe.setup}{script}"], environment=environment)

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
