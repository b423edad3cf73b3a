"""Dumps and loads Valkey and Redis."""

from __future__ import annotations

from spec.volumes.recipes.recipe import Recipe

# The load is a full synchronisation from a second server, which works with and without an append-only file.
# The second server loads the modules of the first, which may come from an entrypoint or a configuration file.
VALKEY = Recipe(
    setup=r"""
password=${VALKEYCLI_AUTH:-${REDISCLI_AUTH:-${FAIRWAY_REQUIREPASS:-${VALKEY_PASSWORD:-$REDIS_PASSWORD}}}}
password=$(secret "$password" "${VALKEY_PASSWORD_FILE:-$REDIS_PASSWORD_FILE}")
client=$(program valkey-cli redis-cli) || exit
unset VALKEYCLI_AUTH REDISCLI_AUTH
cli() { "$client" -p "${FAIRWAY_PORT:-6379}" "$@"; }
log_in() { case $(cli ping 2>&1) in *NOAUTH*) [ -z "$password" ] || export REDISCLI_AUTH="$password" ;; esac; }
log_in
says() { cli info "$1" | grep -q "^$2"; }
is_refused() { case $(cli ping 2>&1) in *NOAUTH* | *WRONGPASS*) ;; *) return 1 ;; esac; }
answers() { log_in; says persistence loading:0 || is_refused; }
order() { [ "$(cli "$@")" = OK ] || fail "the server has refused $1"; }
""",
    dump=r"""
says persistence loading:0 || fail "$(cli ping 2>&1); is its password in REDISCLI_AUTH?"
cli --rdb -
""",
    # The server has started on the backup's other files, so passwords that it reads from the volume are the old ones.
    ready=r"""
retry answers
! is_refused || fail "the server refuses the present password. If it reads its passwords from a file in the volume," \
  "they are those of the backup: set REDISCLI_AUTH to that password for the restore"
""",
    load=r"""
folder=$(cli config get dir | tail -n 1)
{ cli config get aclfile | tail -n 1; cli info server | sed -n 's/^config_file://p' | tr -d '\r'; } |
  while IFS= read -r file; do
    case $file in /* | '') ;; *) file=$folder/$file ;; esac
    if [ -f "$file" ] && [ "${file#"${FAIRWAY_VOLUME%/}"/}" != "$file" ] &&
      ! printf '%s\n' "$FAIRWAY_MOUNTS" | grep -qxF "${file#"${FAIRWAY_VOLUME%/}"/}" &&
      grep -qiE '^ *(requirepass|user) ' "$file"; then
      echo "$file has the passwords that it had at the time of the backup. If an app uses another one now, set it again"
    fi
  done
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
