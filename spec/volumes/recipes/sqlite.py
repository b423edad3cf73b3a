"""Dumps and loads SQLite on hosts with an older build. Newer ones use only the patterns (storage/sqlite/)."""

from __future__ import annotations

from spec.volumes.recipes.recipe import Recipe

_SQLITE_NAMES = ("*.db", "*.sqlite", "*.sqlite3")
# The dump is a tar archive of consistent copies, ending with an empty file that proves it complete. Folders and
# links with the names of databases are in it too, since `exclude` leaves them out of the volume's other files.
SQLITE = Recipe(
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
