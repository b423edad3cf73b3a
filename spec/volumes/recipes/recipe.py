"""Defines what a recipe consists of, and the shell functions that all of them share."""

from __future__ import annotations

from dataclasses import dataclass

COMMON = r"""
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
    "If an app uses another one now, set it with ${2:-ALTER USER}"
}
"""


@dataclass(frozen=True)
class Recipe:
    """Holds the backup scripts for one kind of database.

    `ready` waits until the server answers. `setup` is prepended to `dump`, `ready` and `load`.

    `exclude` lists the files that the dump replaces. The folders of database servers are recognised by their content
    instead (storage/server_folders.py).

    If `file_names` is set, the dump is an archive of such files, which the host packs and unpacks itself
    (storage/file_dumps.py). Only hosts with an older build then use the scripts.
    """

    setup: str
    dump: str
    ready: str
    load: str
    exclude: tuple[str, ...] = ()
    file_names: tuple[str, ...] = ()
    in_memory: bool = False  # the server holds all its data in memory
