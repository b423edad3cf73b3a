"""Dumps and loads MySQL and MariaDB."""

from __future__ import annotations

from spec.volumes.recipes.recipe import Recipe

# While the official images initialise a volume, a temporary server runs with `skip_networking`.
# With a random or hashed password for root, the only known account is the app's. It is enough if it sees all databases.
_SETUP = r"""
setting() {
  eval "secret \"\${MARIADB_$1:-\$MYSQL_$1}\" \"\${MARIADB_$1_FILE:-\$MYSQL_$1_FILE}\""
}
unset MYSQL_HOST MARIADB_HOST MYSQL_TCP_PORT
client=$(program mariadb mysql) || exit
own="--protocol=socket --host=localhost"
sql() { "$client" $own "-u$account" -BN --max-allowed-packet=1G "$@"; }
as_root() { account=root && export MYSQL_PWD="$(setting ROOT_PASSWORD)" && sql -e 'DO 1'; }
as_app() { account=$(setting USER) && export MYSQL_PWD="$(setting PASSWORD)" && sql -e 'DO 1'; }
log_in() {
  [ -n "$(setting RANDOM_ROOT_PASSWORD)$(setting ROOT_PASSWORD_HASH)" ] || { as_root; return; }
  as_root 2>/dev/null && return
  [ -n "$(setting USER)" ] || { echo "error: root's password is not known, and MYSQL_USER is not set" >&2; return 1; }
  # The server may have come up only after root's attempt.
  as_app && { as_root 2>/dev/null || as_app; }
}
listens() { log_in && answer=$(sql -e 'SELECT @@skip_networking') && [ "$answer" = 0 ]; }
databases="FROM information_schema.schemata
  WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"
drop_databases() {
  sql -re "SELECT CONCAT('DROP DATABASE \`', REPLACE(schema_name, '\`', '\`\`'), '\`;') $databases" | sql
}
dump_databases() {
  names=$(sql -re "SELECT schema_name $databases") || exit
  [ -n "$names" ] || return 0
  set -- "$@" --add-drop-database --single-transaction --routines --events --hex-blob --databases --
  while IFS= read -r name; do set -- "$@" "$name"; done <<END
$names
END
  "$@"
}
check_sees_all() {
  folder=$(sql -re 'SELECT @@datadir') && seen=$(sql -e "SELECT COUNT(*) $databases") || exit
  cd "$folder" || fail "root's password is not known, and $folder cannot be read to see what $account would miss"
  for name in *; do
    case $name in mysql | sys | performance_schema | '#'* | lost+found) continue ;; esac
    [ ! -d "$name" ] || seen=$((seen - 1))
  done
  [ $seen -ge 0 ] ||
    fail "root's password is not known, and $account cannot see all databases; set it in MYSQL_ROOT_PASSWORD"
}
load_as_app() {
  drop_databases && sql --binary-mode | loaded_whole || exit
  echo "root's password is not known, so only the databases of $account came back, and no other accounts"
}
"""

MARIADB = Recipe(
    setup=_SETUP,
    # The new volume has its own accounts for root and for the image's health check, with passwords of their own.
    # --dump-history fails for a table that is versioned by transaction instead of by time.
    dump=r"""
log_in || exit
set -- "$(program mariadb-dump mysqldump)" $own "-u$account" --max-allowed-packet=1G
by_time=$(sql -e "SELECT MIN(data_type = 'timestamp') FROM information_schema.columns
  WHERE generation_expression = 'ROW START'") || exit
history=$([ "$by_time" != 0 ] && "$1" --help | grep -q -e --dump-history && echo --dump-history)
if [ "$account" != root ]; then
  check_sees_all
  dump_databases "$@" $history --no-tablespaces && end_of_dump
  exit
fi
"$@" $history --all-databases --ignore-database=mysql --ignore-database=sys --add-drop-database --single-transaction \
  --routines --events --hex-blob || exit
echo 'USE mysql;'
set -- "$@" --no-create-info --replace --complete-insert --skip-add-locks --skip-disable-keys --skip-lock-tables mysql
"$@" global_priv --where="User NOT IN ('root', 'healthcheck', 'mariadb.sys')" &&
  "$@" db tables_priv columns_priv procs_priv proxies_priv roles_mapping servers && end_of_dump
""",
    ready="retry listens",
    load=r"""
[ "$account" = root ] || { load_as_app; exit; }
drop_databases || exit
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
# The tables of accounts differ between versions of MySQL, so the dump has statements instead. Those that create the
# accounts come first, roles before their users, and leave present accounts alone. The grants follow as comments, which
# the load runs last: MySQL keeps the grants on a table that was dropped, but refuses to make them again.
MYSQL = Recipe(
    setup=_SETUP
    + r"""
accounts="FROM mysql.user WHERE user <> 'root' AND user NOT LIKE 'mysql.%'"
account_name="CONCAT(QUOTE(user), '@', QUOTE(host))"
""",
    dump=r"""
log_in || exit
show() {
  statements=$(sql -re "SELECT CONCAT('SHOW $1 ', $account_name, ';') $accounts ORDER BY account_locked DESC") &&
    printf '%s\n' '/*!80017 SET print_identified_with_as_hex = ON */;' "$statements" | sql -r
}
if [ "$account" = root ]; then
  users=$(show 'CREATE USER') && grants=$(show 'GRANTS FOR') || exit
  printf '%s\n' "$users" | sed -n 's/^CREATE USER \(.*\)/-- account: CREATE USER IF NOT EXISTS \1;/p'
  printf '%s\n' "$grants" | sed -n 's/..*/-- grant: &;/p'
else
  check_sees_all
fi
echo '-- databases'
dump_databases mysqldump $own "-u$account" --max-allowed-packet=1G --no-tablespaces --set-gtid-purged=OFF && end_of_dump
""",
    ready="retry listens",
    load=r"""
users= grants=
while IFS= read -r line; do
  case $line in
  '-- account: '*) users="$users${line#*: }
" ;;
  '-- grant: '*) grants="$grants${line#*: }
" ;;
  '-- databases') break ;;
  *) fail "this dump was not made by the recipe mysql" ;;
  esac
done
[ "$account" = root ] || { load_as_app; exit; }
present=$(sql -re "SET group_concat_max_len = 16777216; SELECT GROUP_CONCAT(QUOTE(user)) FROM mysql.user") &&
  sql -e "SET GLOBAL max_allowed_packet = 1073741824, GLOBAL log_bin_trust_function_creators = ON" &&
  drop_databases || exit
printf %s "$users" | sql 2>/dev/null || fail "the accounts cannot be created; does this version lack their plugin?"
sql --binary-mode --init-command='SET sql_log_bin = OFF' | loaded_whole || exit
printf %s "$grants" | sql --force 2>&1 | sed -n 's/^ERROR[^:]*: /a grant was not made again: /p'
old_passwords "$(sql -e "SELECT IFNULL(GROUP_CONCAT(DISTINCT user SEPARATOR ', '), '')
  $accounts AND authentication_string <> '' AND user NOT IN ($present)")"
""",
)
