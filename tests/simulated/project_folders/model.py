"""Plays seeded histories of a project whose writable folder is deployed from a laptop, clones and stale copies.

The judge looks at the bytes that the task sees, at the host's disk and at Git. It asks Fairway nothing.

- A file that the task could read stays as it is or can be had back, unless the task changed it or Git has it.
- A deploy that takes such a file names it first, and `--stop-on-loss` then changes nothing.
- Files follow the project as docs/reference/project-files.md says.
"""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from dataclasses import dataclass, field

from connection.failure import EXIT_WOULD_LOSE
from tests.simulated.project_folders.copies import BYTECODE, Copy, Files, files_in, sqlite_file, write
from tests.simulated.world.cluster import Cluster

NAMES = ("a", "b", "c", "d", "sub/e", "sub/f", "sub/deep/g")
DATABASE = ("app.db", "app.db-wal")
CACHE = "__pycache__/main.cpython-311.pyc"
LIFE_STEPS = 25
WEIGHTS = {
    "edit": 10,
    "remove": 4,
    "commit": 3,
    "track": 2,
    "untrack": 1,
    "keep_stale_copy": 1,
    "deploy_from_laptop": 9,
    "deploy_from_clone": 3,
    "deploy_from_stale_copy": 2,
    "deploy_without_git": 1,
    "app_writes": 1.2,
    "app_removes": 0.6,
    "app_compiles": 1,
    "restart": 0.4,
    "cut_power": 0.2,
}


@dataclass
class Expected:
    """Works out from the manual's table what a deploy leaves in the folder."""

    merges: bool  # the Compose file says `seed`
    sent: Files = field(default_factory=dict)  # the last version of each file that deploys could apply
    tracked: set[str] = field(default_factory=set)  # at the last deploy
    had_git: bool = False
    is_written: bool = False
    open: set[str] = field(
        default_factory=set
    )  # removed by the app and by the project; either may happen if it returns

    def after(self, seen: Files, project: Files, tracked: set[str] | None, rows: Counter[str]) -> Files:
        """`tracked` is None for a copy without Git."""
        self.is_written |= any(self.sent.get(name) != content for name, content in seen.items())
        self.is_written |= any(name in project and name not in seen for name in self.sent)
        self.had_git |= tracked is not None
        follow = self.tracked | (tracked or set())
        self.tracked = (self.tracked if tracked is None else tracked) & project.keys()
        files = {**seen}
        parts = [part for part in DATABASE if part in seen]
        has_database = bool(parts) and (not self.merges or any(self.sent.get(part) != seen[part] for part in parts))
        for name in sorted(self.sent.keys() | project.keys()):
            old, new = self.sent.get(name), project.get(name)
            if name not in seen and new is None:
                self.open |= {name} if self.is_written else set()
                del self.sent[name]
            elif old != new:
                row, applies = self._row(name, has_database, project, name in follow)
                rows[row] += 1
                if applies and seen.get(name) == old:
                    _put(files, name, new)
                if applies or seen.get(name) == new:
                    _put(self.sent, name, new)
        return files

    def _row(self, name: str, has_database: bool, project: Files, is_tracked: bool) -> tuple[str, bool]:
        if self.is_written and name in DATABASE and has_database:
            return "database", False
        if is_tracked or self.merges:
            return "tracked" if is_tracked else "seed", True
        if self.is_written:
            return "written", False
        if name in project:
            return "never written", True
        if name in DATABASE and DATABASE[0] in project:
            return "rest of a database", True
        return ("stays", False) if self.had_git else ("removed without Git", True)


def _put(files: Files, name: str, content: bytes | None) -> None:
    files.pop(name, None)
    files |= {name: content} if content is not None else {}


class History:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.random = cluster, random.Random(seed)
        self.done: Counter[str] = Counter()
        self.rows: Counter[str] = Counter()
        self._lives = self._versions = 0

    def play(self, steps: int) -> None:
        """Plays apps one after the other, since an app that has written once stays so."""
        while self.done.total() < steps:
            self._begin()
            end = min(self.done.total() + LIFE_STEPS, steps)
            while self.done.total() < end:
                (name,) = self.random.choices([*WEIGHTS], [*WEIGHTS.values()])
                self.cluster.simulation.note("model", name)
                if getattr(self, name)() is not False:
                    self.done[name] += 1
            self._take_back()
            self.cluster.fairway("rm", self.laptop.app, "--volumes")

    def _begin(self) -> None:
        self._lives += 1
        app, merges = f"app{self._lives}", self._lives % 5 == 0
        self.laptop = Copy(self.cluster, self.cluster.folder / app / "laptop", app)
        self.laptop.compose("./site:/site", **({"x-fairway": {"mounts": {"/site": "seed"}}} if merges else {}))
        names = [*self.random.sample(NAMES, 4), *DATABASE[: self.random.randint(0, 1)]]
        self.laptop.write({"site/.gitkeep": "", **{f"site/{name}": self._content(name) for name in names}})
        if self._lives % 3:
            self.laptop.commit("site/.gitkeep", *(f"site/{name}" for name in names if self.random.random() < 0.6))
        self.stale, self.expected = self.laptop.duplicate(), Expected(merges)
        self._committed: set[bytes] = set()  # versions that were deployed from a commit
        self._last_loss = None
        self.laptop.deploy()
        self.expected.after({}, *self._project(self.laptop), Counter())
        assert self._seen() == self.expected.sent, "the first deploy fills the volume"

    def _content(self, name: str) -> bytes:
        self._versions += 1
        text = f"version {self._versions} of {name}"
        return {"app.db": sqlite_file(text), "app.db-wal": b"\x37\x7f\x06\x82" + text.encode()}.get(name, text.encode())

    def _seen(self) -> Files:
        return {name: content for name, content in self.laptop.seen("/site").items() if name != CACHE}

    def _project(self, copy: Copy) -> tuple[Files, set[str] | None]:
        files = {name: content for name, content in files_in(copy.folder / "site").items() if name != CACHE}
        if not copy.has_git:
            return files, None
        tracked = {name.removeprefix("site/") for name in copy.git("ls-files", "site").split()}
        changed = {name.removeprefix("site/") for name in copy.git("diff", "--name-only", "HEAD").split()}
        self._committed |= {files[name] for name in (tracked - changed) & files.keys()}
        return files, tracked

    # ---- the developers -------------------------------------------------------------------------------

    def edit(self) -> None:
        name = self.random.choice([*NAMES, *DATABASE, DATABASE[0]])
        self.laptop.write({f"site/{name}": self._content(name), f"site/{CACHE}": BYTECODE + self._content(CACHE)})

    def _local_file(self) -> str | None:
        names = [name for name in files_in(self.laptop.folder / "site") if name in (*NAMES, *DATABASE)]
        return f"site/{self.random.choice(names)}" if names else None

    def remove(self) -> object:
        return (name := self._local_file()) is not None and self.laptop.write({name: None})

    def commit(self) -> object:
        return self.laptop.has_git and self.laptop.commit()

    def track(self) -> object:
        return self.laptop.has_git and (name := self._local_file()) is not None and self.laptop.commit(name)

    def untrack(self) -> object:
        if not self.laptop.has_git or (name := self._local_file()) is None:
            return False
        self.laptop.git("rm", "-qf", "--cached", "--ignore-unmatch", name)
        return self.laptop.commit()

    def keep_stale_copy(self) -> None:
        self.stale = self.laptop.duplicate()

    def deploy_from_laptop(self) -> None:
        self._deploy(self.laptop)

    def deploy_from_clone(self) -> object:
        return self.laptop.has_git and self._deploy(self.laptop.clone(*["--depth=1"] * self.random.randint(0, 1)))

    def deploy_from_stale_copy(self) -> None:
        self._deploy(self.stale)

    def deploy_without_git(self) -> None:
        self._deploy(self.laptop.duplicate(with_git=False))

    # ---- the app and its host -------------------------------------------------------------------------

    def app_writes(self) -> None:
        name = self.random.choice([*NAMES, *DATABASE, *DATABASE, "upload", "upload"])
        write(self.laptop.mounted("/site"), {name: self._content(name)})

    def app_removes(self) -> object:
        names = [name for name in self._seen() if name not in (*DATABASE, ".gitkeep")]
        return bool(names) and write(
            self.laptop.mounted("/site"), {"upload" if "upload" in names else self.random.choice(names): None}
        )

    def app_compiles(self) -> None:
        write(self.laptop.mounted("/site"), {CACHE: BYTECODE + self._content(CACHE)})

    def restart(self) -> None:
        before = self._seen()
        self.cluster.fairway("restart", f"{self.laptop.app}/web")
        assert self._seen() == before, "a restart changes no file"

    def cut_power(self) -> None:
        before = self._seen()
        self.cluster.hosts[0].cut_power()
        self.cluster.make_whole()
        assert self._seen() == before, "a boot changes no file"

    # ---- the judge ------------------------------------------------------------------------------------

    def _deploy(self, copy: Copy) -> None:
        before, committed = self._seen(), {*self._committed}
        project, tracked = self._project(copy)
        asked = done = copy.deploy("--stop-on-loss", ok=False)
        if asked.returncode == EXIT_WOULD_LOSE:
            assert self._seen() == before, "a deploy that stops changes nothing"
            done = copy.deploy()
        assert done.returncode == 0, done
        after = self._seen()
        taken = {name: content for name, content in before.items() if after.get(name) != content}
        lost = {name: content for name, content in taken.items() if not self._is_in_git(content)}
        on_disk = {*files_in(self.cluster.hosts[0].config.storage.volumes_folder).values()}
        assert not [name for name in lost if lost[name] not in on_disk], f"{lost} cannot be had back: {done}"
        assert not lost or "would take data" in asked.stderr, f"--stop-on-loss let {lost} go: {asked}"
        assert all(name in asked.stderr for name in lost), f"{lost} was not named: {asked}"
        assert "would take data" not in asked.stderr or {*taken.values()} - committed, f"nothing is lost: {asked}"
        self._last_loss = (done, lost) if lost else self._last_loss
        self._check_table(before, after, project, tracked, done.stderr)

    def _check_table(self, before: Files, after: Files, project: Files, tracked: set[str] | None, said: str) -> None:
        rows = Counter[str]()
        expected = self.expected.after(before, project, tracked, rows)
        for name in self.expected.open & project.keys() - before.keys():
            _put(expected, name, after.get(name))
            _put(self.expected.sent, name, after.get(name))
        assert after == expected, f"by {[*rows]}, from {before} and {project}; the deploy said: {said}"
        if rows["stays"]:
            assert " keeps " in said and "fairway exec" in said, f"what stays is not named: {said}"
        if rows["written"] and not self.expected.open:
            assert " differ in " in said, f"the deploy does not say that the folders differ: {said}"
        self.rows += rows

    def _is_in_git(self, content: bytes) -> bool:
        blob = hashlib.sha1(b"blob %d\0" % len(content) + content).hexdigest()
        return self.laptop.has_git and blob in self.laptop.git("rev-list", "--objects", "--all")

    def _take_back(self) -> None:
        """Follows the last deploy's advice on how to undo it."""
        if self._last_loss is not None:
            done, lost = self._last_loss
            before = self._seen()
            self.laptop.undo(done)
            after = self._seen()
            assert lost.items() <= after.items(), f"{lost} did not come back"
            assert before.keys() <= after.keys(), "the restore has removed other files"
            self.rows["undone"] += 1
