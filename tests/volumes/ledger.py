"""PostgreSQL clients. The ledger knows which of its transactions were confirmed, and when."""

from __future__ import annotations

import contextlib
import itertools
import math
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from lab.oci_archive import RootFilesystem
from tests.system.cluster import COMMAND_SECONDS_MAX, Cluster, Failed
from tests.volumes.database_images import PROGRAMS

RETRY_SECONDS, OTHERS_RETRY_SECONDS = 0.2, 2.0
# A host without power does not close its connections. 2 s is the lowest connect_timeout of libpq.
_OPTIONS = (
    "user=service dbname=postgres target_session_attrs=read-write "
    "connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1"
)
_PSQL = ("psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")


class Client:
    """Connects from outside the cluster to the first of `hosts` that accepts writes on port 5432."""

    def __init__(self, cluster: Cluster, root: RootFilesystem) -> None:
        self.hosts = cluster.lab.hosts()
        self._lab, self._root = cluster.lab, cluster.folder / "client"
        self._lab.client()
        root.write_to(self._root)

    def start(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        target = f"host={','.join(map(self._lab.address, self.hosts))} {_OPTIONS}"
        command = ["chroot", str(self._root), f"{PROGRAMS}/{program}", *arguments, target]
        pipe = subprocess.PIPE
        return self._lab.popen("client", command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, bufsize=1)

    def run(self, *command: str) -> str:
        with self.start(*command) as process:
            try:
                output, errors = process.communicate(timeout=COMMAND_SECONDS_MAX)
            finally:
                process.kill()
        if process.returncode:
            raise Failed(f"{' '.join(command)}: {output}{errors}")
        return output.strip()

    def query(self, sql: str) -> str:
        return self.run(*_PSQL, "--command", sql)

    @contextlib.contextmanager
    def repeating(
        self, use: Callable[[subprocess.Popen[str]], object], *command: str, retry_seconds: float = RETRY_SECONDS
    ) -> Iterator[None]:
        """Within the block, a thread starts the program again whenever `use` returns."""
        stopped = threading.Event()
        process = self.start(*command)

        def repeat() -> None:
            nonlocal process
            while True:
                with contextlib.suppress(BrokenPipeError), process:
                    use(process)
                if stopped.wait(retry_seconds):
                    return
                process = self.start(*command)

        thread = threading.Thread(target=repeat)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            while thread.is_alive():
                process.kill()
                thread.join(RETRY_SECONDS)


@dataclass(frozen=True)
class Commit:
    number: int
    confirmed_seconds: float  # monotonic
    server: str  # its start time. A server is the primary at most once: it restarts to become a standby
    sent_seconds: float


class Ledger:
    """Inserts numbered rows. No number is tried twice, so a retry cannot hide a loss."""

    def __init__(self, client: Client, pause_seconds: float) -> None:
        self.commits: list[Commit] = []
        self.other_commits: list[Commit] = []
        self._client, self._pause_seconds, self._numbers = client, pause_seconds, itertools.count()
        client.query("drop table if exists ledger; create table ledger (number bigint primary key)")

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        with self._writing(self._client, self.commits, RETRY_SECONDS):
            yield

    @contextlib.contextmanager
    def also_writing(self, clients: Iterable[Client]) -> Iterator[None]:
        """These clients try one server each, and so find a second primary. Their commits go to `other_commits`."""
        with contextlib.ExitStack() as stack:
            for client in clients:
                stack.enter_context(self._writing(client, self.other_commits, OTHERS_RETRY_SECONDS))
            yield

    @contextlib.contextmanager
    def _writing(self, client: Client, commits: list[Commit], retry_seconds: float) -> Iterator[None]:
        stopped = threading.Event()
        with client.repeating(partial(self._write, commits, stopped), *_PSQL, retry_seconds=retry_seconds):
            try:
                yield
            finally:
                stopped.set()

    def _write(self, commits: list[Commit], stopped: threading.Event, psql: subprocess.Popen[str]) -> None:
        assert psql.stdin and psql.stdout
        while not stopped.is_set():
            number, sent_seconds = next(self._numbers), time.monotonic()
            # The second statement runs only once the first is committed.
            psql.stdin.write(f"insert into ledger values ({number}); select pg_postmaster_start_time();\n")
            if not (server := psql.stdout.readline()):
                return
            commits.append(Commit(number, time.monotonic(), server, sent_seconds))
            time.sleep(self._pause_seconds)

    def takeover(self, since: Commit) -> tuple[Commit, Commit] | None:
        """The last commit of that server and the first of the next one; None until there is one."""
        pairs = itertools.pairwise(self.commits[self.commits.index(since) :])
        return next((pair for pair in pairs if pair[1].server != since.server), None)

    def of_second_primaries(self) -> list[Commit]:
        """Those that a server has confirmed although they were sent after a later primary's first confirmation."""
        confirmed = sorted([*self.commits, *self.other_commits], key=lambda commit: commit.confirmed_seconds)
        first: dict[str, float] = {}
        for commit in confirmed:
            first.setdefault(commit.server, commit.confirmed_seconds)
        replaced = {server: first[successor] for server, successor in itertools.pairwise(first)}
        return [commit for commit in confirmed if commit.sent_seconds > replaced.get(commit.server, math.inf)]

    def gaps(self, since_seconds: float, seconds_min: float) -> list[float]:
        """The times between two commits from then on that are at least so long."""
        times = [
            since_seconds,
            *(e.confirmed_seconds for e in list(self.commits) if e.confirmed_seconds > since_seconds),
        ]
        return [after - before for before, after in itertools.pairwise(times) if after - before >= seconds_min]

    def lost(self, client: Client | None = None) -> list[Commit]:
        """Confirmed, and not in the database, or in that of another client."""
        confirmed = [*self.commits, *self.other_commits]
        present = set(map(int, (client or self._client).query("select number from ledger").split()))
        return [commit for commit in confirmed if commit.number not in present]


def cut_power(cluster: Cluster, host: str) -> float:
    """Returns the monotonic time just before."""
    began_seconds = time.monotonic()
    cluster.lab.kill(host)
    return began_seconds
