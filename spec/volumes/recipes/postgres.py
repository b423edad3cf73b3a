"""Dumps and loads PostgreSQL."""

from __future__ import annotations

from spec.volumes.recipes.recipe import Recipe

# While the official images initialise a volume, a temporary server runs that does not listen on TCP.
# Client variables may point at another server, so the address is read from the server's own lock file.
POSTGRES = Recipe(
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
