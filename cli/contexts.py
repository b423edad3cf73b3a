"""Contexts: the clusters this person can reach from here, kept in ~/.config/fairway/contexts.json.

The folder holds `contexts.json` and a folder of PEM files for each context; all are readable by their owner only.
Release 0.4 refuses unknown keys in contexts.json, so anything new goes into the context's folder.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import stat
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from cli import system
from cli.failure import CommandFailed
from proto.process import durable

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_PEM_FILES = ("certificate", "key", "ca")
_NEXT_PEM = "next-pem.json"  # all three, while they are being replaced
_VOTERS = "voters.json"  # the addresses that came from the cluster; the others are the user's
FILE_BYTES_MAX = 1 << 20
VOTERS_MAX = 32
LOCK_SECONDS_MAX = 30.0
LOCK_POLL_SECONDS = 0.02

_held = threading.local()


@dataclass(frozen=True)
class Context:
    """How to reach one cluster. `addresses` are host:port, tried in turn; the rest are paths of PEM files,
    relative to the folder of contexts. An ssh context has ssh:// URLs and no files."""

    name: str
    addresses: list[str]
    certificate: str
    key: str
    ca: str
    cluster_id: str = ""

    @property
    def is_ssh(self) -> bool:
        return not self.certificate


@dataclass(frozen=True)
class Contexts:
    """The contents of contexts.json."""

    folder: Path
    current: str = ""
    known: dict[str, Context] = field(default_factory=dict)

    def find(self, name: str) -> Context:
        """Raises CommandFailed where there is none of this name."""
        if name not in self.known:
            names = ", ".join(sorted(self.known)) or "none yet"
            raise CommandFailed(f"context {name}", f"there is no such context; known: {names}")
        return self.known[name]


def folder_of(environment: Mapping[str, str]) -> Path:
    """$FAIRWAY_CONFIG, else $XDG_CONFIG_HOME/fairway, else ~/.config/fairway."""
    if given := environment.get("FAIRWAY_CONFIG"):
        return Path(given)
    base = environment.get("XDG_CONFIG_HOME")
    return (Path(base) if base else home_folder() / ".config") / "fairway"


def home_folder() -> Path:
    """A container may run with no HOME, under a user id that has no entry in /etc/passwd."""
    try:
        return Path.home()
    except RuntimeError:
        return Path("/nonexistent")


def read(folder: Path) -> Contexts:
    """Raises CommandFailed where the file is there and cannot be understood."""
    path = folder / "contexts.json"
    try:
        data = json.loads(path.read_bytes())
        known = {name: Context(name=name, **value) for name, value in data["contexts"].items()}
        return Contexts(folder, str(data["current"]), known)
    except FileNotFoundError:
        return Contexts(folder)
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        raise CommandFailed(f"read {path}", f"{error}; correct the file or move it away") from error


@contextlib.contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Keeps other commands from the folder's files; reentrant. A read-only folder needs no lock and gets none."""
    if getattr(_held, "folder", None) == folder:
        yield
        return
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            descriptor = os.open(folder / ".lock", os.O_RDWR | (os.O_CREAT if _is_ours(folder) else 0), 0o600)
            stack.callback(os.close, descriptor)
            _wait_for_lock(descriptor, folder)
            stack.callback(setattr, _held, "folder", getattr(_held, "folder", None))
            _held.folder = folder
        yield


def _wait_for_lock(descriptor: int, folder: Path) -> None:
    for _ in range(round(LOCK_SECONDS_MAX / LOCK_POLL_SECONDS)):
        if system.try_lock(descriptor):
            return
        time.sleep(LOCK_POLL_SECONDS)
    raise CommandFailed(f"lock {folder}", "another fairway command holds it; is one suspended?")


@contextlib.contextmanager
def _changing(folder: Path) -> Iterator[Contexts]:
    """The contexts as they are now: any command may have changed them since they were read."""
    _make_private_folder(folder)
    with locked(folder):
        yield read(folder)


def use(contexts: Contexts, name: str) -> None:
    """Makes `name` the context of every command that names none; "" for none."""
    with _changing(contexts.folder) as now:
        if name:
            now.find(name)
        _write(now.folder, name, now.known)


def remove(contexts: Contexts, name: str) -> None:
    with _changing(contexts.folder) as now:
        now.find(name)
        known = {key: value for key, value in now.known.items() if key != name}
        _write(now.folder, "" if now.current == name else now.current, known)
        shutil.rmtree(now.folder / name, ignore_errors=True)


def check_name(name: str) -> None:
    if not _NAME.fullmatch(name) or name == "contexts.json":
        raise CommandFailed(f"context {name!r}", "a context's name is letters, digits, _, . and -")


def add(
    contexts: Contexts,
    name: str,
    addresses: list[str],
    pem: Mapping[str, bytes],
    cluster_id: str = "",
    voters: Sequence[str] = (),
) -> str:
    """Stores a context and returns its name: `name`, or that with a number where another cluster has it.
    `pem` holds "certificate", "key" and "ca"; nothing for an ssh context. `voters`: those of `addresses` that came
    from the cluster. Becomes the current context where there is none."""
    check_name(name)
    with _changing(contexts.folder) as now:
        chosen, number = name, 1
        while chosen in now.known and (not cluster_id or now.known[chosen].cluster_id != cluster_id):
            number += 1
            chosen = f"{name}-{number}"
        paths = _own_paths(chosen) if pem else dict.fromkeys(_PEM_FILES, "")
        context = Context(name=chosen, addresses=addresses, cluster_id=cluster_id, **paths)
        if pem:
            replace_pem(now, context, pem)
            _write_voters(now, context, voters)
        _write(now.folder, now.current or chosen, {**now.known, chosen: context})
    return chosen


def change_addresses(contexts: Contexts, name: str, added: Sequence[str], removed: Sequence[str]) -> list[str]:
    """Added ones are tried first. Returns the new list."""
    with _changing(contexts.folder) as now:
        context = now.find(name)
        if unknown := [each for each in removed if each not in context.addresses]:
            raise CommandFailed(f"context {name}", f"it has no address {unknown[0]}; see: fairway context ls")
        addresses = [each for each in dict.fromkeys([*added, *context.addresses]) if each not in removed]
        if not addresses:
            raise CommandFailed(f"context {name}", "it needs at least one address")
        _write(now.folder, now.current, {**now.known, name: replace(context, addresses=addresses)})
    return addresses


def learn_addresses(folder: Path, name: str, used: Mapping[str, bytes], working: str, voters: Sequence[str]) -> None:
    """Puts `working` first, adds new voters and drops former ones. `working` always stays: this machine may not reach
    the voters' new addresses. `used`: the PEM texts that reached the cluster."""
    voters = list(voters[:VOTERS_MAX])

    def planned(known: Contexts) -> tuple[Context, bool]:
        context = known.find(name)
        before = voters_of(known, context)
        listed = dict.fromkeys([*(each for each in context.addresses if each == working), *context.addresses, *voters])
        kept = [each for each in listed if each in voters or each not in before or each == working]
        return replace(context, addresses=kept), kept != context.addresses or before != voters

    if not voters or not planned(read(folder))[1] or not _is_ours(_file_of(folder).parent):
        return
    with _changing(folder) as now:
        context = planned(now)[0]
        if read_pem(now, context)["ca"] == used["ca"]:  # else the name may now stand for another cluster
            _write(folder, now.current, {**now.known, name: context})
            _write_voters(now, context, voters)


def voters_of(contexts: Contexts, context: Context) -> list[str]:
    """The addresses that the cluster last named."""
    try:
        return [str(each) for each in json.loads((contexts.folder / context.name / _VOTERS).read_bytes())]
    except (OSError, ValueError, TypeError):
        return []


def _write_voters(contexts: Contexts, context: Context, voters: Sequence[str]) -> None:
    _make_private_folder(contexts.folder / context.name)
    _write_private(contexts.folder / context.name / _VOTERS, json.dumps(list(voters)).encode())


def read_pem(contexts: Contexts, context: Context) -> dict[str, bytes]:
    """ "certificate", "key" and "ca"; refuses a private key that others can read, as ssh does."""
    if context.is_ssh:
        return {}
    found = {}
    with locked(contexts.folder):
        if interrupted := _next_pem(contexts, context):
            if _is_ours(contexts.folder):
                with contextlib.suppress(CommandFailed):
                    _finish_replacing(contexts, context, interrupted)
            return interrupted
        for kind in _PEM_FILES:
            path = contexts.folder / getattr(context, kind)
            try:
                if kind == "key" and system.HAS_MODES and stat.S_IMODE(path.stat().st_mode) & 0o077:
                    raise CommandFailed(f"context {context.name}", f"others can read {path}; run: chmod 600 {path}")
                found[kind] = path.read_bytes()
            except OSError as error:
                raise CommandFailed(f"context {context.name}", f"{path}: {error.strerror}") from error
    return found


def require_renewable(folder: Path, name: str) -> None:
    """Raises CommandFailed unless a command may replace the context's PEM files on its own."""
    context = read(folder).find(name)
    if any(getattr(context, kind) != path for kind, path in _own_paths(name).items()):
        raise CommandFailed("", f"its files are not those in {folder / name}")
    if not _is_ours(folder / name):
        raise CommandFailed("", f"{folder / name} is read-only or belongs to another user")


def replace_pem(contexts: Contexts, context: Context, pem: Mapping[str, bytes]) -> None:
    """All three files or none, also across a crash."""
    with locked(contexts.folder):
        _make_private_folder(contexts.folder / context.name)
        texts = {kind: pem[kind].decode("latin-1") for kind in _PEM_FILES}
        _write_private(contexts.folder / context.name / _NEXT_PEM, json.dumps(texts).encode())
        _finish_replacing(contexts, context, pem)


def renew_pem(folder: Path, name: str, new: Mapping[str, bytes], used: Mapping[str, bytes] | None = None) -> None:
    """Replaces some of a context's PEM files. With `used`, only if no other command has renewed them since."""
    require_renewable(folder, name)
    with locked(folder):
        known = read(folder)
        context = known.find(name)
        stored = read_pem(known, context)
        if used is None or stored["certificate"] == used["certificate"]:
            replace_pem(known, context, {**stored, **new})


def _next_pem(contexts: Contexts, context: Context) -> dict[str, bytes]:
    try:
        texts = json.loads((contexts.folder / context.name / _NEXT_PEM).read_bytes())
        return {kind: texts[kind].encode("latin-1") for kind in _PEM_FILES}
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return {}


def _finish_replacing(contexts: Contexts, context: Context, pem: Mapping[str, bytes]) -> None:
    for kind in _PEM_FILES:
        _write_private(contexts.folder / getattr(context, kind), pem[kind])
    with contextlib.suppress(OSError):
        (contexts.folder / context.name / _NEXT_PEM).unlink()


def export(contexts: Contexts, name: str) -> str:
    """The context as one JSON text, its private key included, for `load_export` elsewhere."""
    context = contexts.find(name)
    voters = voters_of(contexts, context)
    return export_text(name, context.addresses, read_pem(contexts, context), context.cluster_id, voters)


def export_text(
    name: str, addresses: Sequence[str], pem: Mapping[str, bytes], cluster_id: str, voters: Sequence[str]
) -> str:
    document = {
        "name": name,
        "addresses": list(addresses),
        "voters": list(voters),
        "cluster_id": cluster_id,
        "pem": {kind: text.decode() for kind, text in pem.items()},
    }
    return json.dumps(document, indent=2) + "\n"


def load_export(contexts: Contexts, text: str | bytes, name: str = "") -> str:
    """Stores what `export` wrote; returns the context's name."""
    try:
        document = json.loads(text)
        pem = {kind: str(document["pem"][kind]).encode() for kind in _PEM_FILES} if document["pem"] != {} else {}
        addresses = [str(address) for address in document["addresses"]]
        voters = [str(address) for address in document.get("voters", ())]
        chosen = name or str(document["name"])
        cluster_id = str(document["cluster_id"])
        if any(address.startswith("ssh://") == bool(pem) for address in addresses):
            raise ValueError("a context has either ssh:// addresses or a certificate")
    except (ValueError, KeyError, TypeError) as error:
        raise CommandFailed("import a context", f"this is not what 'fairway context export' writes: {error}") from error
    return add(contexts, chosen, addresses, pem, cluster_id, voters)


def _file_of(folder: Path) -> Path:
    """contexts.json may be a link into the user's dotfiles."""
    return Path(os.path.realpath(folder / "contexts.json"))


def _own_paths(name: str) -> dict[str, str]:
    return {kind: f"{name}/{kind}.pem" for kind in _PEM_FILES}


def _is_ours(folder: Path) -> bool:
    """Under `sudo -E` it is not: root would leave files that their owner cannot read."""
    try:
        found = folder.stat()
    except OSError:
        return False
    return found.st_uid == system.user_id() and bool(found.st_mode & stat.S_IWUSR) and os.access(folder, os.W_OK)


def _make_private_folder(path: Path) -> None:
    try:
        durable.make_folder(path, 0o700)
    except OSError as error:
        raise CommandFailed(f"write {path}", error.strerror or str(error)) from error


def _write(folder: Path, current: str, known: Mapping[str, Context]) -> None:
    contexts = {}
    for name, context in sorted(known.items()):
        contexts[name] = {key: value for key, value in asdict(context).items() if key != "name"}
    _make_private_folder(folder)
    text = json.dumps({"current": current, "contexts": contexts}, indent=2) + "\n"
    path = _file_of(folder)
    _write_private(path if _is_ours(path.parent) else folder / "contexts.json", text.encode())


def _write_private(path: Path, data: bytes) -> None:
    try:
        durable.write(path, data)
    except OSError as error:
        raise CommandFailed(f"write {path}", error.strerror or str(error)) from error
