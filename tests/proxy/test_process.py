"""Envoy's memory is bounded and comes back; its threads share the work and the limits; a new process takes over."""

from __future__ import annotations

import contextlib
import json
import threading
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bench.programs import wait
from daemon.network.ingress.traffic import Traffic
from daemon.node.host.conditions import PROXY_MEMORY
from net.errors import NetworkError
from net.proxy import memory
from net.proxy.proxy import Proxy
from net.proxy.traffic import read_answers

pytestmark = pytest.mark.root
MIB = 1 << 20
UNFINISHED_MAX = 950  # they take 75 MB


def pid_of(lone) -> int:
    return json.loads((lone.settings.folder / "process").read_text())["processes"][-1][0]


def heap_bytes(lone) -> int:
    """As the kernel sees it."""
    return int(Path(f"/proc/{pid_of(lone)}/status").read_text().partition("RssAnon:")[2].split()[0]) << 10


def status_of(lone) -> int:
    """0: it takes no connection."""
    try:
        return lone.get("/").status
    except ConnectionError:
        return 0


@contextlib.contextmanager
def unfinished_requests(lone):
    """Yields a function that begins so many more. The newest UNFINISHED_MAX stay open."""

    def begin(count: int) -> None:
        for _ in range(count):
            if len(clients) == UNFINISHED_MAX:
                clients.popleft().close()
            clients.append(stack := contextlib.ExitStack())
            client = stack.enter_context(lone.connect())
            with contextlib.suppress(ConnectionError):
                client.sendall(b"GET / HTTP/1.1\r\nHost: site.test\r\nCookie: " + b"x" * 58_000)

    clients: deque[contextlib.ExitStack] = deque()
    try:
        yield begin
    finally:
        for each in clients:
            each.close()


def test_a_full_proxy_refuses_requests_says_so_takes_changes_and_recovers(own, monkeypatch):
    monkeypatch.setattr("daemon.network.ingress.traffic.SAMPLE_INTERVAL_S", 1e-6)
    settings, reported = {"memory_bytes_max": 32 * MIB}, {}
    own.serve({}, settings=settings)
    traffic = Traffic(own.settings, SimpleNamespace(conditions=reported.__setitem__))

    def conditions() -> list[str]:
        trio.run(traffic.sample, own.proxy.envoy)
        return [each.message for each in reported.get(PROXY_MEMORY, ())]

    def is_full() -> bool:
        """Keeps filling it, since a full proxy frees itself within seconds by ending silent requests."""
        begin(100)
        return status_of(own) in (0, 503) and any("proxy.memory_bytes_max" in each for each in conditions())

    assert not conditions()
    with unfinished_requests(own) as begin:
        wait(is_full, "requests are refused, and it says why")
        own.serve({"respond": {"status": 201}}, settings=settings)
    wait(lambda: status_of(own) == 201 and not conditions(), "requests pass again")


@pytest.mark.release(seconds=300)
def test_the_kernel_gets_the_memory_back(own):
    """tcmalloc keeps the memory of a short spike for one minute, and for five if it was in use for a whole second."""
    own.serve({})
    before = heap_bytes(own)
    with unfinished_requests(own) as begin:
        begin(UNFINISHED_MAX)
        wait(lambda: heap_bytes(own) > before + 48 * MIB, "the requests are read")
    wait(lambda: heap_bytes(own) < before + 32 * MIB, "the kernel has the memory back", 420, poll_seconds=1)


@pytest.mark.parametrize("settings", [{}, {"trusted_proxies": ("127.0.0.0/8",)}])
def test_every_answer_of_the_proxy_itself_is_counted(own, settings):
    own.serve(
        {"name": "fixed", "path": "/fixed", "respond": {"status": 200}},
        {"name": "moved", "path": "/moved", "redirect": {"path": "/"}},
        {"name": "app", "cors": {"origins": ["*"]}},
        settings=settings,
    )
    own.get("/")
    own.get("/", headers={"X-Status": "404"})
    own.get("/", "OPTIONS", {"Origin": "http://a.test", "Access-Control-Request-Method": "GET"})
    for url in ("/fixed", "/moved", "http://other.test/"):
        own.get(url)
    named = [("site/web/app", "200"), ("site/web/fixed", "200"), ("site/web/moved", "302"), ("", "404")]
    wait(lambda: read_answers(own.proxy.envoy) == dict.fromkeys(named, 1), "they are counted", 3)


def test_frequent_changes_of_host_names_wait_before_they_fill_the_memory(own, monkeypatch):
    def serve(count):
        routes = ({"hosts": f"{each}.test", "tls": "cluster"} for each in range(count))
        own.serve({"respond": {"status": 200, "text": str(count)}}, *routes, settings={"memory_bytes_max": 64 * MIB})

    monkeypatch.setattr(memory, "HELD_PER_BYTE", 1500)
    with pytest.raises(NetworkError, match=r"proxy\.memory_bytes_max"):
        for count in range(1, 6):
            serve(count)
    wait(lambda: own.get("/").body == str(count).encode(), "routes still change")
    assert own.get("https://0.test/").status == 200


def test_the_proxy_does_not_inherit_the_oom_score(own):
    score = Path("/proc/self/oom_score_adj")
    was = score.read_text()
    score.write_text("77")  # the daemon's is negative, which needs CAP_SYS_RESOURCE
    try:
        own.serve({})
    finally:
        score.write_text(was)
    assert Path(f"/proc/{pid_of(own)}/oom_score_adj").read_text() == "0\n"


def test_threads_share_connections_evenly_and_limits_exactly(own):
    own.serve({"rate_limit": {"requests": 10, "per": "1h"}}, settings={"threads": 4})
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(own.connect()) for _ in range(24)]
        wait(lambda: sum(connections_by_thread(own)) == len(clients), "all are accepted")
        assert connections_by_thread(own) == [6] * 4
        assert Counter(own.get("/", over=each).status for each in clients) == {200: 10, 429: 14}


def connections_by_thread(lone) -> list[int]:
    """Each worker has an epoll instance of its own."""
    table = Path(f"/proc/{pid_of(lone)}/net/tcp").read_text().splitlines()[1:]
    accepted = {int(row[9]) for row in map(str.split, table) if row[1].endswith(":0050") and row[3] == "01"}
    counts = []
    for file in Path(f"/proc/{pid_of(lone)}/fdinfo").iterdir():
        with contextlib.suppress(FileNotFoundError):
            watched = {int(each.split()[0], 16) for each in file.read_text().split(" ino:")[1:]}
            counts.append(len(watched & accepted))
    return list(filter(None, counts))


def test_a_proxy_with_other_settings_and_listeners_is_taken_over_without_a_failed_request(own, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(memory, "bounded_to", lambda *_: {})
        older.setattr("net.proxy.listeners.BUFFER_BYTES_MAX", MIB)
        older.setattr("net.proxy.listeners.EVEN_THREADS", {})
        own.serve({})
    first, done = pid_of(own), threading.Event()

    def call() -> set[int]:
        seen = set()
        while not done.wait(0.005):
            seen.add(own.get("/").status)
        return seen

    with ThreadPoolExecutor() as threads, own.connect() as begun:
        begun.sendall(b"POST / HTTP/1.1\r\nHost: site.test\r\nContent-Length: 2\r\n\r\na")
        calls = threads.submit(call)
        try:
            own.proxy = Proxy(own.settings)
            own.serve({})
        finally:
            done.set()
        assert calls.result() == {200}
        begun.sendall(b"b")
        assert begun.recv(12) == b"HTTP/1.1 200"
    assert pid_of(own) != first


@pytest.mark.release
def test_what_many_changes_held_is_freed(own, monkeypatch):
    def allocated_bytes() -> int:
        return int(own.proxy.envoy.ask("/memory")["allocated"])

    monkeypatch.setattr("net.proxy.process.DRAIN_S", 2)
    own.serve({})
    before, peak = allocated_bytes(), 0
    for change in range(30):
        names = [f"{change}-{each}.test" for each in range(10)]
        own.serve({}, *({"hosts": each, "tls": "cluster", "rate_limit": {"requests": 5}} for each in names))
        assert own.get(f"https://{names[0]}/").status == 200
        peak = max(peak, allocated_bytes())
    assert peak > before + 4 * MIB
    own.serve({})
    wait(lambda: allocated_bytes() < before + 2 * MIB, "the memory is freed")
