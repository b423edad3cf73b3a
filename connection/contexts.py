"""Stores contexts: the addresses and credentials of the user's clusters.

The folder, by default ~/.config/fairway, holds `contexts.json` and a subfolder of PEM files for each context. Only
their owner can read them. Release 0.4 rejects unknown keys in contexts.json, so new data go into the subfolder.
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

from connection import system
from connection.failure import CommandFailed
from proto.process import durable

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_PEM_FILES = ("certificate", "key", "ca")
_NEXT_PEM = "next-pem.json"  # holds all three new PEM files while the old ones are being replaced
_VOTERS = "voters.json"  # the addresses learned from the cluster, as opposed to those that the user added
FILE_BYTES_MAX = 1 << 20
VOTERS_MAX = 32
LOCK_SECONDS_MAX = 30.0
LOCK_POLL_SECONDS = 0.02

_lock_state = threading.local()  # `folder` is the folder that this thread has locked


@dataclass(frozen=True)
class Context:
    """Describes how to reach one cluster.

    `addresses` are host:port pairs, tried in order. `certificate`, `key` and `ca` are paths of PEM files, relative to
    the contexts folder. An SSH context has ssh:// URLs and no files.
    """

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
    """Holds the contents of contexts.json."""

    folder: Path
    current: str = ""
    known: dict[str, Context] = field(default_factory=dict)  # all contexts, by name

    def find(self, name: str) -> Context:
        """Returns the named context. Raises CommandFailed if it does not exist."""
        if name not in self.known:
            names = ", ".join(sorted(self.known)) or "none yet"
            raise CommandFailed(f"context {name}", f"there is no such context; known: {names}")
        return self.known[name]


def folder_of(environment: Mapping[str, str]) -> Path:
    """Returns $FAIRWAY_CONFIG, or else $XDG_CONFIG_HOME/fairway, or else ~/.config/fairway."""
    if folder := environment.get("FAIRWAY_CONFIG"):
        return Path(folder)
    base = environment.get("XDG_CONFIG_HOME")
    return (Path(base) if base else home_folder() / ".config") / "fairway"


def home_folder() -> Path:
    """Returns the home folder, or a placeholder if there is no HOME or passwd entry, as in some containers."""
    try:
        return Path.home()
    except RuntimeError:
        return Path("/nonexistent")


def read(folder: Path) -> Contexts:
    """Reads the contexts. Raises CommandFailed if the file exists but is unreadable or invalid."""
    path = folder / "contexts.json"
    try:
        data = json.loads(path.read_bytes())
        contexts_by_name = {name: Context(name=name, **value) for name, value in data["contexts"].items()}
        return Contexts(folder, str(data["current"]), contexts_by_name)
    except FileNotFoundError:
        return Contexts(folder)
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        raise CommandFailed(f"read {path}", f"{error}; correct the file or move it away") from error


@contextlib.contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Locks the folder against other commands. The lock is reentrant, and is skipped for a read-only folder."""
    if getattr(_lock_state, "folder", None) == folder:
        yield
        return
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            descriptor = os.open(
                folder / ".lock", os.O_RDWR | (os.O_CREAT if _is_owned_and_writable(folder) else 0), 0o600
            )
            stack.callback(os.close, descriptor)
            _wait_for_lock(descriptor, folder)
            stack.callback(setattr, _lock_state, "folder", getattr(_lock_state, "folder", None))
            _lock_state.folder = folder
        yield


def _wait_for_lock(descriptor: int, folder: Path) -> None:
    for _ in range(round(LOCK_SECONDS_MAX / LOCK_POLL_SECONDS)):
        if system.try_lock(descriptor):
            return
        time.sleep(LOCK_POLL_SECONDS)
    raise CommandFailed(f"lock {folder}", "another fairway command holds it; is one suspended?")


@contextlib.contextmanager
def _edit_contexts(folder: Path) -> Iterator[Contexts]:
    """Locks the contexts and reads them again, since another command may have changed them."""
    _make_private_folder(folder)
    with locked(folder):
        yield read(folder)


def use(contexts: Contexts, name: str) -> None:
    """Sets the current context. An empty name unsets it."""
    with _edit_contexts(contexts.folder) as latest_contexts:
        if name:
            latest_contexts.find(name)
        _write(latest_contexts.folder, name, latest_contexts.known)


def remove(contexts: Contexts, name: str) -> None:
    with _edit_contexts(contexts.folder) as latest_contexts:
        latest_contexts.find(name)
        remaining_contexts = {key: value for key, value in latest_contexts.known.items() if key != name}
        _write(
            latest_contexts.folder,
            "" if latest_contexts.current == name else latest_contexts.current,
            remaining_contexts,
        )
        shutil.rmtree(latest_contexts.folder / name, ignore_errors=True)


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
    """Stores a context and returns its name, which gets a numeric suffix if another cluster has `name`.

    `pem` holds "certificate", "key" and "ca", or is empty for an SSH context. `voters` are the addresses that came from
    the cluster. The context becomes current if no other is.
    """
    check_name(name)
    with _edit_contexts(contexts.folder) as latest_contexts:
        unique_name = name
        number = 1
        while unique_name in latest_contexts.known and (
            not cluster_id or latest_contexts.known[unique_name].cluster_id != cluster_id
        ):
            number += 1
            unique_name = f"{name}-{number}"
        paths = _default_pem_paths(unique_name) if pem else dict.fromkeys(_PEM_FILES, "")
        context = Context(name=unique_name, addresses=addresses, cluster_id=cluster_id, **paths)
        if pem:
            replace_pem(latest_contexts, context, pem)
            _write_voters(latest_contexts, context, voters)
        _write(
            latest_contexts.folder,
            latest_contexts.current or unique_name,
            {**latest_contexts.known, unique_name: context},
        )
    return unique_name


def change_addresses(contexts: Contexts, name: str, added: Sequence[str], removed: Sequence[str]) -> list[str]:
    """Adds and removes addresses, and returns the new list. Added addresses come first."""
    with _edit_contexts(contexts.folder) as latest_contexts:
        context = latest_contexts.find(name)
        if unknown_addresses := [address for address in removed if address not in context.addresses]:
            raise CommandFailed(f"context {name}", f"it has no address {unknown_addresses[0]}; see: fairway context ls")
        addresses = [address for address in dict.fromkeys([*added, *context.addresses]) if address not in removed]
        if not addresses:
            raise CommandFailed(f"context {name}", "it needs at least one address")
        _write(
            latest_contexts.folder,
            latest_contexts.current,
            {**latest_contexts.known, name: replace(context, addresses=addresses)},
        )
    return addresses


def append_address(contexts: Contexts, name: str, address: str) -> None:
    """Adds an address that is tried last, unless the context has it."""
    with _edit_contexts(contexts.folder) as latest_contexts:
        context = latest_contexts.find(name)
        if address not in context.addresses:
            extended_context = replace(context, addresses=[*context.addresses, address])
            _write(latest_contexts.folder, latest_contexts.current, {**latest_contexts.known, name: extended_context})


def learn_addresses(
    folder: Path, name: str, used_pem: Mapping[str, bytes], working_address: str, voters: Sequence[str]
) -> None:
    """Moves `working_address` to the front, adds new voters and drops former ones.

    `working_address` is always kept, because this machine may be unable to reach the voters' new addresses. `used_pem`
    holds the PEM data with which the connection was made.
    """
    voters = list(voters[:VOTERS_MAX])

    def plan_update(contexts: Contexts) -> tuple[Context, bool]:
        """Returns the updated context, and whether anything has changed."""
        context = contexts.find(name)
        old_voters = voters_of(contexts, context)
        candidates = dict.fromkeys(
            [*(address for address in context.addresses if address == working_address), *context.addresses, *voters]
        )
        addresses = [
            address
            for address in candidates
            if address in voters or address not in old_voters or address == working_address
        ]
        return replace(context, addresses=addresses), addresses != context.addresses or old_voters != voters

    if not voters or not plan_update(read(folder))[1] or not _is_owned_and_writable(_contexts_file(folder).parent):
        return
    with _edit_contexts(folder) as latest_contexts:
        context = plan_update(latest_contexts)[0]
        # If the CA differs, the context's name may have been reused for another cluster.
        if read_pem(latest_contexts, context)["ca"] == used_pem["ca"]:
            _write(folder, latest_contexts.current, {**latest_contexts.known, name: context})
            _write_voters(latest_contexts, context, voters)


def voters_of(contexts: Contexts, context: Context) -> list[str]:
    """Returns the voter addresses that the cluster last reported."""
    try:
        return [str(address) for address in json.loads((contexts.folder / context.name / _VOTERS).read_bytes())]
    except (OSError, ValueError, TypeError):
        return []


def _write_voters(contexts: Contexts, context: Context, voters: Sequence[str]) -> None:
    _make_private_folder(contexts.folder / context.name)
    _write_private(contexts.folder / context.name / _VOTERS, json.dumps(list(voters)).encode())


def read_pem(contexts: Contexts, context: Context) -> dict[str, bytes]:
    """Returns the context's "certificate", "key" and "ca". Like ssh, rejects a private key that others can read."""
    if context.is_ssh:
        return {}
    pem = {}
    with locked(contexts.folder):
        if pending_pem := _read_pending_pem(contexts, context):
            if _is_owned_and_writable(contexts.folder):
                with contextlib.suppress(CommandFailed):
                    _finish_replacing(contexts, context, pending_pem)
            return pending_pem
        for kind in _PEM_FILES:
            path = contexts.folder / getattr(context, kind)
            try:
                if kind == "key" and system.HAS_MODES and stat.S_IMODE(path.stat().st_mode) & 0o077:
                    raise CommandFailed(f"context {context.name}", f"others can read {path}; run: chmod 600 {path}")
                pem[kind] = path.read_bytes()
            except OSError as error:
                raise CommandFailed(f"context {context.name}", f"{path}: {error.strerror}") from error
    return pem


def require_renewable(folder: Path, name: str) -> None:
    """Raises CommandFailed unless the context's PEM files may be replaced automatically."""
    context = read(folder).find(name)
    if any(getattr(context, kind) != path for kind, path in _default_pem_paths(name).items()):
        raise CommandFailed("", f"its files are not those in {folder / name}")
    if not _is_owned_and_writable(folder / name):
        raise CommandFailed("", f"{folder / name} is read-only or belongs to another user")


def replace_pem(contexts: Contexts, context: Context, pem: Mapping[str, bytes]) -> None:
    """Replaces all three PEM files atomically, even across a crash."""
    with locked(contexts.folder):
        _make_private_folder(contexts.folder / context.name)
        texts = {kind: pem[kind].decode("latin-1") for kind in _PEM_FILES}
        _write_private(contexts.folder / context.name / _NEXT_PEM, json.dumps(texts).encode())
        _finish_replacing(contexts, context, pem)


def renew_pem(
    folder: Path, name: str, new_pem: Mapping[str, bytes], used_pem: Mapping[str, bytes] | None = None
) -> None:
    """Replaces some of a context's PEM files.

    If `used_pem` is given, the files are replaced only if the stored certificate is still the one in it.
    """
    require_renewable(folder, name)
    with locked(folder):
        contexts = read(folder)
        context = contexts.find(name)
        stored_pem = read_pem(contexts, context)
        if used_pem is None or stored_pem["certificate"] == used_pem["certificate"]:
            replace_pem(contexts, context, {**stored_pem, **new_pem})


def _read_pending_pem(contexts: Contexts, context: Context) -> dict[str, bytes]:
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
    """Returns the context as JSON for `load_export`, including its private key."""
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
    """Stores a context from the JSON that `export` wrote, and returns its name."""
    try:
        document = json.loads(text)
        pem = {kind: str(document["pem"][kind]).encode() for kind in _PEM_FILES} if document["pem"] != {} else {}
        addresses = [str(address) for address in document["addresses"]]
        voters = [str(address) for address in document.get("voters", ())]
        context_name = name or str(document["name"])
        cluster_id = str(document["cluster_id"])
        if any(address.startswith("ssh://") == bool(pem) for address in addresses):
            raise ValueError("a context has either ssh:// addresses or a certificate")
    except (ValueError, KeyError, TypeError) as error:
        raise CommandFailed("import a context", f"this is not what 'fairway context export' writes: {error}") from error
    return add(contexts, context_name, addresses, pem, cluster_id, voters)


def _contexts_file(folder: Path) -> Path:
    """Returns the real path of contexts.json, which may be a symbolic link into the user's dotfiles."""
    return Path(os.path.realpath(folder / "contexts.json"))


def _default_pem_paths(name: str) -> dict[str, str]:
    return {kind: f"{name}/{kind}.pem" for kind in _PEM_FILES}


def _is_owned_and_writable(folder: Path) -> bool:
    """Returns whether the current user owns the folder and can write to it.

    This is false under `sudo -E`, where root would leave files that the folder's owner cannot read.
    """
    try:
        status = folder.stat()
    except OSError:
        return False
    return status.st_uid == system.user_id() and bool(status.st_mode & stat.S_IWUSR) and os.access(folder, os.W_OK)


def _make_private_folder(path: Path) -> None:
    try:
        durable.make_folder(path, 0o700)
    except OSError as error:
        raise CommandFailed(f"write {path}", error.strerror or str(error)) from error


def _write(folder: Path, current: str, contexts_by_name: Mapping[str, Context]) -> None:
    contexts = {}
    for name, context in sorted(contexts_by_name.items()):
        contexts[name] = {key: value for key, value in asdict(context).items() if key != "name"}
    _make_private_folder(folder)
    text = json.dumps({"current": current, "contexts": contexts}, indent=2) + "\n"
    path = _contexts_file(folder)
    _write_private(path if _is_owned_and_writable(path.parent) else folder / "contexts.json", text.encode())


def _write_private(path: Path, data: bytes) -> None:
    try:
        durable.write(path, data)
    except OSError as error:
        raise CommandFailed(f"write {path}", error.strerror or str(error)) from error
