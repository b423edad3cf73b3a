"""Dumps and loads MongoDB."""

from __future__ import annotations

from spec.volumes.recipes.recipe import Recipe

# While the official image initialises a volume, a temporary server runs in the background, on loopback only.
# The password reaches the programs through the environment and a descriptor, never as an argument.
MONGODB = Recipe(
    setup=r"""
export FAIRWAY_USER="$(secret "$MONGO_INITDB_ROOT_USERNAME" "$MONGO_INITDB_ROOT_USERNAME_FILE")"
export FAIRWAY_PASSWORD="$(secret "$MONGO_INITDB_ROOT_PASSWORD" "$MONGO_INITDB_ROOT_PASSWORD_FILE")"
own="--host 127.0.0.1 --port ${FAIRWAY_PORT:-27017}"
tool() {
  [ -n "$FAIRWAY_USER" ] || { "$@" $own; return; }
  exec 4<&0
  printf "password: '%s'\n" "$(printf %s "$FAIRWAY_PASSWORD" | sed "s/'/''/g")" |
    "$@" $own --username "$FAIRWAY_USER" --authenticationDatabase admin --config /dev/fd/3 3<&0 <&4
}
# The tools log each collection, whose name may look like an error.
report() { { { "$@" 2>&1 >&5; echo "status $?"; } | tail -n 3 | judge; } 5>&1; }
judge() {
  last=$(cat)
  [ "${last##*status }" = 0 ] || fail "$(printf '%s\n' "$last" | sed -n 's/.*Failed: //p' | grep . || echo "$last")"
}
js() {
  "$shell" --norc --quiet $own admin --eval "
    var variable = name => typeof process === 'undefined' ? _getEnv(name) : process.env[name];
    var check = (holds, problem) => { if (!holds) throw new Error(problem); };
    var user = variable('FAIRWAY_USER');
    if (user) check(db.auth(user, variable('FAIRWAY_PASSWORD')), 'MONGO_INITDB_ROOT_PASSWORD is refused');
    $1; quit(0)" </dev/null
}
is_final() {
  answer=$(js "var options = db.serverCmdLineOpts().parsed;
    var is_forked = (options.processManagement || {}).fork;
    check(!(is_forked && (options.net || {}).bindIp == '127.0.0.1'), 'this is the temporary server');
    check(db.runCommand({isMaster: 1}).ismaster, 'the server is not a primary; is its replica set initiated?')" 2>&1) ||
    { printf '%s\n' "$answer" | sed -n 's/.*Error: /error: /p' >&2; return 1; }
}
accounts() { js "db.system.users.find().forEach(each => print('account: ' + each._id))" | sed -n 's/^account: //p'; }
""",
    dump="report tool mongodump --archive",
    ready="shell=$(program mongosh mongo) && retry is_final || exit",
    # Without --drop, mongorestore leaves the present accounts alone.
    load=r"""
present=$(accounts)
js "db.adminCommand({listDatabases: 1}).databases.forEach(each => {
  if (!['admin', 'config', 'local'].includes(each.name)) check(db.getSiblingDB(each.name).dropDatabase().ok, each.name);
})" >&2 || exit
report tool mongorestore --archive --stopOnError --bypassDocumentValidation || exit
old_passwords "$(accounts | grep -vxF "$present" | tr '\n' ' ' | sed 's/ $//; s/ /, /g')" db.changeUserPassword
""",
)
