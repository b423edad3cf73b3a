"""Simulated gRPC, TCP and datagrams behave as the real ones do on loopback."""

from __future__ import annotations

import contextlib
import errno
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
import trio
from grpc import ChannelConnectivity as State
from grpc import StatusCode as Code

from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import CertificateAuthority
from daemon.node.identity.identity import Identity
from daemon.node.identity.tls import NodeTls
from daemon.node.rpc import peers
from daemon.node.rpc.access import AccessContext, Gate
from daemon.node.rpc.relay import host_method, relay
from net.probes.socket import ProbeSocket
from proto.control_pb2 import LocalStatusRequest
from proto.control_pb2_grpc import LocalStub
from proto.host_pb2 import (
    CopyToReply,
    CopyToRequest,
    ExecInput,
    ExecOutput,
    FindBlobsReply,
    FindBlobsRequest,
    ReadBlobReply,
    ReadBlobRequest,
    RenewCertificateReply,
    RenewCertificateRequest,
)
from proto.host_pb2_grpc import HostStub
from proto.process import clock
from proto.process.grpc_trio import Aborted, Portal, call, with_server_status
from proto.process.sockets import PROBE_BYTES, Sockets
from proto.rules.metadata import REFUSAL_CODE
from tests.daemon.small_cluster import SmallCluster
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.contracts.two_hosts import PATIENCE_S, TwoHosts, echo, serving, two_hosts
from tests.simulated.world.wires import SimulatedPeers
from tests.simulated.world.wires.datagrams import CONTENT_BYTES_MAX, SimulatedProbes
from tests.simulated.world.wires.server import DirectPortal
from tests.simulated.world.wires.sockets import SimulatedSockets

Story = Callable[[TwoHosts], Awaitable[None]]
REQUEST = RenewCertificateRequest(request_pem=b"hello")
CHUNK = bytes(256 << 10)


@pytest.fixture(autouse=True)
def patient_channels(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine must not end a handshake or a connection."""
    timeouts = ("grpc.min_reconnect_backoff_ms", "grpc.keepalive_timeout_ms", "grpc.http2.ping_timeout_ms")
    monkeypatch.setattr(peers, "OPTIONS", options_with(dict.fromkeys(timeouts, int(PATIENCE_S * 1000))))


def options_with(changes: dict[str, int]) -> list[tuple[str, Any]]:
    return list((dict(peers.OPTIONS) | changes).items())


def contract(story: Story) -> Callable[..., None]:
    @pytest.mark.parametrize("kind", ["real", "simulated"])
    def test(kind: str, tmp_path: Path) -> None:
        with two_hosts(kind, tmp_path) as hosts:
            hosts.run(story)

    return test


async def failure(awaitable: Any) -> grpc.aio.AioRpcError:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call(awaitable)
    return raised.value


async def renew(request: Any, caller: Any) -> Any:
    return RenewCertificateReply(certificate_pem=request.request_pem, ca_certificate_pem=caller.actor.encode())


class Hanging:
    """A handler that never returns."""

    def __init__(self) -> None:
        self.began, self.cancelled = trio.Event(), trio.Event()

    async def __call__(self, *_: Any) -> None:
        self.began.set()
        try:
            await trio.sleep_forever()
        finally:
            self.cancelled.set()


async def echoed(stream: Any, data: bytes = b"ping") -> bytes:
    await call(stream.write(ExecInput(stdin=data)))
    return (await call(stream.read())).stdout


def test_fakes_have_the_real_signatures() -> None:
    assert_same_signatures(SimulatedSockets, Sockets)
    assert_same_signatures(SimulatedProbes, ProbeSocket)
    assert_same_signatures(SimulatedPeers, peers.Peers)
    assert_same_signatures(DirectPortal, Portal)


# ---- calls ------------------------------------------------------------------------------------------------


@contract
async def test_unary_call_copies_messages_and_names_the_caller(hosts: TwoHosts) -> None:
    async def scribble(request: Any, caller: Any) -> Any:
        request.request_pem += b"!"
        return await renew(request, caller)

    async with hosts.serving(renew_certificate=scribble):
        assert hosts.channel.get_state() is State.IDLE
        reply = await call(hosts.stub.RenewCertificate(REQUEST))
        assert hosts.channel.get_state() is State.READY
    assert (REQUEST.request_pem, reply.certificate_pem) == (b"hello", b"hello!")
    assert reply.ca_certificate_pem.decode() == f"node/{hosts.identity.node_id}"


@contract
async def test_server_sees_metadata_and_deadline(hosts: TwoHosts) -> None:
    seen = []

    async def look(_method: Any, _caller: Any, context: Any, *_: Any) -> bool:
        seen.append((dict(context.invocation_metadata()).get("colour"), context.time_remaining()))
        return False

    async with hosts.serving(redirect=look, renew_certificate=renew):
        await call(hosts.stub.RenewCertificate(REQUEST))
        await call(hosts.stub.RenewCertificate(REQUEST, metadata=(("colour", "red"),), timeout=1000))
    assert seen == [(None, None), ("red", pytest.approx(1000, abs=PATIENCE_S))]


@contract
async def test_refusal_has_code_details_and_trailers(hosts: TwoHosts) -> None:
    async def refuse(*_: Any) -> None:
        raise Refused("no such thing", Kind.NOT_FOUND, "missing")

    async def crash(*_: Any) -> None:
        raise KeyError("secret")

    async with hosts.serving(renew_certificate=refuse, find_blobs=crash):
        error = await failure(hosts.stub.RenewCertificate(REQUEST))
        assert (error.code(), error.details()) == (Code.NOT_FOUND, "no such thing")
        assert tuple(error.trailing_metadata()) == ((REFUSAL_CODE, "missing"),)
        assert (await failure(hosts.stub.FindBlobs(FindBlobsRequest()))).code() is Code.INTERNAL
        assert (await failure(LocalStub(hosts.channel).Status(LocalStatusRequest()))).code() is Code.UNIMPLEMENTED


@contract
async def test_replies_arrive_in_order_and_before_the_status(hosts: TwoHosts) -> None:
    ended = trio.Event()

    async def count(request: Any, _caller: Any, send: Any) -> None:
        for number in range(20):
            await send(ReadBlobReply(total_bytes=number))
        if request.digest:
            ended.set()
            raise Refused("enough", Kind.UNAVAILABLE)

    async with hosts.serving(read_blob=count, renew_certificate=renew):
        stream = hosts.stub.ReadBlob(ReadBlobRequest())
        assert [(await call(stream.read())).total_bytes for _ in range(20)] == list(range(20))
        assert [await call(stream.read()) for _ in range(2)] == [grpc.aio.EOF] * 2

        stream = hosts.stub.ReadBlob(ReadBlobRequest(digest="fail"))
        await ended.wait()
        await call(hosts.stub.RenewCertificate(REQUEST))  # the status has arrived by now
        assert [(await call(stream.read())).total_bytes for _ in range(20)] == list(range(20))
        assert (await failure(stream.read())).details() == "enough"


@contract
async def test_client_stream_is_written_or_taken_from_an_iterator(hosts: TwoHosts) -> None:
    async def total(receive: Any, _caller: Any) -> Any:
        size_bytes = 0
        while (message := await receive()) is not None:
            size_bytes += len(message.data)
        return CopyToReply(bytes=size_bytes)

    async with hosts.serving(copy_to=total):
        stream = hosts.stub.CopyTo()
        for _ in range(12):
            await call(stream.write(CopyToRequest(data=CHUNK)))
        await call(stream.done_writing())
        with pytest.raises(ConnectionAbortedError):
            await call(stream.write(CopyToRequest()))
        assert (await call(stream)).bytes == 12 * len(CHUNK)
        assert (await call(hosts.stub.CopyTo(iter([CopyToRequest(data=CHUNK)] * 12)))).bytes == 12 * len(CHUNK)


@contract
async def test_write_after_the_end_fails_and_the_status_is_the_servers(hosts: TwoHosts) -> None:
    async def refuse(*_: Any) -> None:
        raise Refused("full", Kind.EXHAUSTED)

    async with hosts.serving(copy_to=refuse):
        stream = with_server_status(hosts.stub.CopyTo())
        assert (await failure(stream)).code() is Code.RESOURCE_EXHAUSTED
        with pytest.raises(ConnectionAbortedError):
            await call(stream.write(CopyToRequest()))
        await call(stream.done_writing())


@contract
async def test_relay_carries_both_directions(hosts: TwoHosts) -> None:
    inputs, outputs = [ExecInput(stdin=b"a"), ExecInput(stdin=b"b"), None], []

    async def receive() -> Any:
        return inputs.pop(0)

    async def send(message: Any) -> None:
        outputs.append(message.stdout)

    async with hosts.serving(exec=echo):
        await relay(hosts.channel, host_method("Exec"), receive, send)
    assert outputs == [b"a", b"b"]


@contract
async def test_writers_wait_for_readers(hosts: TwoHosts) -> None:
    sent = {"replies": 0, "requests": 0}
    chunks = 400

    async def flood(_receive: Any, _caller: Any, send: Any) -> None:
        for _ in range(chunks):
            await send(ExecOutput(stdout=CHUNK))
            sent["replies"] += 1

    async with hosts.serving(exec=flood):
        stream = hosts.stub.Exec()
        await call(stream.read())
        with trio.move_on_after(0.5):
            for _ in range(chunks):
                await call(stream.write(ExecInput(stdin=CHUNK)))
                sent["requests"] += 1
        assert max(sent.values()) < chunks / 2


@contract
async def test_message_over_the_limit_is_refused(hosts: TwoHosts) -> None:
    async def large(*_: Any) -> Any:
        return RenewCertificateReply(certificate_pem=bytes(2000))

    options = options_with({"grpc.max_receive_message_length": 1000})
    async with hosts.serving(renew_certificate=large):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(peers, "OPTIONS", options)
            assert (await failure(hosts.stub.RenewCertificate(REQUEST))).code() is Code.RESOURCE_EXHAUSTED


# ---- deadlines and cancellation ---------------------------------------------------------------------------


@contract
async def test_deadline_ends_the_call_on_both_sides(hosts: TwoHosts) -> None:
    handler = Hanging()
    async with hosts.serving(renew_certificate=handler):
        timeout_s = 0.1
        while not handler.began.is_set():  # on a busy machine a short one passes before the handler starts
            error = await failure(hosts.stub.RenewCertificate(REQUEST, timeout=timeout_s, wait_for_ready=True))
            assert error.code() is Code.DEADLINE_EXCEEDED
            timeout_s *= 2
        await handler.cancelled.wait()


@contract
async def test_cancelling_a_waiting_task_cancels_call_and_handler(hosts: TwoHosts) -> None:
    handler = Hanging()
    async with hosts.serving(exec=handler):
        stream = hosts.stub.Exec()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: call(stream.read()))
            await handler.began.wait()
            nursery.cancel_scope.cancel()
        await handler.cancelled.wait()
        assert stream.cancelled() and not stream.cancel()
        assert isinstance(await failure(stream.read()), Aborted)


@contract
async def test_closing_the_channel_aborts_its_calls(hosts: TwoHosts) -> None:
    handler = Hanging()
    async with hosts.serving(renew_certificate=handler):
        stub = hosts.stub
        asked = stub.RenewCertificate(REQUEST)
        await handler.began.wait()
        await hosts.peers.close()
        assert isinstance(await failure(asked), Aborted)
        await handler.cancelled.wait()
        with pytest.raises(grpc.aio.UsageError):
            stub.RenewCertificate(REQUEST)


@contract
async def test_handler_that_its_daemon_cancels_ends_the_call_with_the_server(hosts: TwoHosts) -> None:
    handler = Hanging()
    async with hosts.serving(renew_certificate=handler) as handlers:
        asked = hosts.stub.RenewCertificate(REQUEST)
        await handler.began.wait()
        handlers.cancel_scope.cancel()
        await handler.cancelled.wait()
    # Cancelled where the garbage collector comes upon the call before the server has stopped.
    assert (await failure(asked)).code() in (Code.UNAVAILABLE, Code.CANCELLED)


@contract
async def test_stopping_server_ends_calls_as_unavailable(hosts: TwoHosts) -> None:
    handler = Hanging()
    async with hosts.serving(renew_certificate=handler):
        asked = hosts.stub.RenewCertificate(REQUEST)
        await handler.began.wait()
    assert (await failure(asked)).code() is Code.UNAVAILABLE
    assert handler.cancelled.is_set()


# ---- connections ------------------------------------------------------------------------------------------


@contract
async def test_closed_port_fails_at_once_unless_the_call_waits_for_it(hosts: TwoHosts) -> None:
    error = await failure(hosts.stub.RenewCertificate(REQUEST))
    assert error.code() is Code.UNAVAILABLE and "Connection refused" in error.details()
    assert hosts.channel.get_state() is State.TRANSIENT_FAILURE
    asked = hosts.stub.RenewCertificate(REQUEST, wait_for_ready=True)
    async with hosts.serving(renew_certificate=renew):
        assert (await call(asked)).certificate_pem == b"hello"


@contract
async def test_only_harmless_calls_are_retried_and_only_once(hosts: TwoHosts) -> None:
    seen = []

    async def unavailable(request: Any, *_: Any) -> Any:
        seen.append(type(request))
        raise Refused("not now", Kind.UNAVAILABLE)

    async with hosts.serving(renew_certificate=unavailable, find_blobs=unavailable, read_blob=unavailable):
        assert (await failure(hosts.stub.RenewCertificate(REQUEST))).details() == "not now"
        assert (await failure(hosts.stub.FindBlobs(FindBlobsRequest()))).details() == "not now"
        assert (await failure(hosts.stub.ReadBlob(ReadBlobRequest()).read())).details() == "not now"
    assert seen == [RenewCertificateRequest, *[FindBlobsRequest] * 2, *[ReadBlobRequest] * 2]


@contract
async def test_handshake_fails_for_another_name_another_cluster_and_an_expired_certificate(hosts: TwoHosts) -> None:
    async def refused(node_id: str) -> bool:
        stub = hosts.peers.host(node_id, hosts.address, hosts.port)
        error = await failure(stub.RenewCertificate(REQUEST))
        await hosts.peers.close()
        return error.code() is Code.UNAVAILABLE and "failed to connect" in error.details()

    async with hosts.serving(renew_certificate=renew):
        assert await refused("another")
    other = SmallCluster(hosts.folder / "other", begun_unix_ms=hosts.begun_unix_ms).identity
    async with serving(hosts.server, other, hosts.address, hosts.port, renew_certificate=renew):
        assert await refused(other.node_id)
    old = SmallCluster(hosts.folder / "old", begun_unix_ms=1_700_000_000_000).identity
    hosts.peers = hosts.client.peers(NodeTls(old))
    async with serving(hosts.server, old, hosts.address, hosts.port, renew_certificate=renew):
        assert await refused(old.node_id)


@contract
async def test_new_handshakes_follow_the_bundle_of_cas_and_open_connections_do_not(hosts: TwoHosts) -> None:
    server, client = hosts.identity, Identity.load(hosts.identity.folder)
    now_unix_ms, old_pem = hosts.begun_unix_ms or clock.unix_ms(), server.ca_pem
    new = CertificateAuthority.create("next", now_unix_ms)

    def connect() -> HostStub:
        stack.push_async_callback((peers := hosts.client.peers(NodeTls(client))).close)
        return peers.host(server.node_id, hosts.address, hosts.port)

    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(hosts.serving(renew_certificate=renew))
        await call((early := connect()).RenewCertificate(REQUEST))
        server.trust(old_pem + new.certificate_pem())
        server.renew(new.sign_node(server.key.public_key(), server.cluster_id, now_unix_ms), now_unix_ms)
        assert (await failure(connect().RenewCertificate(REQUEST))).code() is Code.UNAVAILABLE
        client.trust(server.ca_pem)
        await call(connect().RenewCertificate(REQUEST))
        server.trust(new.certificate_pem())
        assert (await failure(connect().RenewCertificate(REQUEST))).code() is Code.UNAVAILABLE
        await call(early.RenewCertificate(REQUEST))


@contract
async def test_port_is_served_once(hosts: TwoHosts) -> None:
    gate, tls = Gate(lambda: AccessContext(None, lambda _: None)), NodeTls(hosts.identity)
    async with hosts.serving():
        with pytest.raises(Refused, match="cannot listen"):
            async with hosts.server.port_server(hosts.address, hosts.port, tls, gate, [], []):
                pass


@contract
async def test_frozen_daemon_answers_after_its_thaw_and_a_killed_one_ends_its_calls(hosts: TwoHosts) -> None:
    await hosts.start_daemon()
    stream = hosts.stub.Exec(wait_for_ready=True)
    assert await echoed(stream) == b"ping"
    await hosts.signal_daemon(signal.SIGSTOP)
    await call(stream.write(ExecInput(stdin=b"late")))
    assert await hosts.client.sockets.answers(hosts.address, hosts.port, PATIENCE_S)
    assert (await failure(hosts.stub.Exec(timeout=0.1).read())).code() is Code.DEADLINE_EXCEEDED
    await hosts.signal_daemon(signal.SIGCONT)
    assert (await call(stream.read())).stdout == b"late"
    await hosts.signal_daemon(signal.SIGKILL)
    assert (await failure(stream.read())).code() is Code.UNAVAILABLE
    assert await hosts.client.sockets.answers(hosts.address, hosts.port, PATIENCE_S)


@contract
async def test_keepalive_ends_calls_to_a_frozen_daemon(hosts: TwoHosts) -> None:
    soon = {"grpc.keepalive_time_ms": 1000, "grpc.keepalive_timeout_ms": 1000, "grpc.http2.ping_timeout_ms": 1000}
    await hosts.start_daemon()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(peers, "OPTIONS", options_with(soon | {"grpc.min_reconnect_backoff_ms": 1000}))
        stream = hosts.stub.Exec(wait_for_ready=True)
    assert await echoed(stream) == b"ping"
    await hosts.signal_daemon(signal.SIGSTOP)
    assert (await failure(stream.read())).code() is Code.UNAVAILABLE
    while hosts.channel.get_state() is not State.TRANSIENT_FAILURE:  # its kernel accepts, and the handshake times out
        assert (await failure(hosts.stub.RenewCertificate(REQUEST))).code() is Code.UNAVAILABLE


@contract
async def test_future_of_a_blocking_channel_calls_back(hosts: TwoHosts) -> None:
    token, done = trio.lowlevel.current_trio_token(), trio.Semaphore(0)
    channel = hosts.peers.blocking_channel(hosts.identity.node_id, hosts.address, hosts.port)
    stub = type(hosts.stub)(channel)

    async def nothing(*_: Any) -> Any:
        return FindBlobsReply()

    async def finished(future: Any) -> Any:
        future.add_done_callback(lambda _: token.run_sync_soon(done.release))
        await done.acquire()
        return future

    async with hosts.serving(find_blobs=nothing, renew_certificate=Hanging()):
        future = await finished(stub.FindBlobs.future(FindBlobsRequest()))
        assert (future.cancelled(), future.exception(), future.result()) == (False, None, FindBlobsReply())
        future = await finished(stub.RenewCertificate.future(REQUEST, timeout=0.05))
        assert not future.cancelled() and future.exception().code() is Code.DEADLINE_EXCEEDED
        channel.close()


# ---- plain sockets ----------------------------------------------------------------------------------------


@contract
async def test_stream_carries_bytes_and_closes_each_direction(hosts: TwoHosts) -> None:
    async def everything(stream: Any) -> bytes:
        return b"".join([data async for data in stream])

    async with await hosts.server.sockets.listen(hosts.address, hosts.port) as listener:
        assert listener.socket.getsockname()[1] == hosts.port
        async with await hosts.client.sockets.connect(hosts.address, hosts.port) as near:
            await near.send_all(b"question")
            await near.send_eof()
            async with await listener.accept() as far:
                assert far.socket.getpeername()[0] == near.socket.getsockname()[0]
                assert await far.receive_some(3) + await everything(far) == b"question"
                await far.send_all(b"answer")
            assert await everything(near) == b"answer"
        with pytest.raises(trio.ClosedResourceError):
            await near.receive_some()


@contract
async def test_writing_to_a_closed_peer_breaks_the_stream(hosts: TwoHosts) -> None:
    async with (
        await hosts.server.sockets.listen(hosts.address, hosts.port) as listener,
        await hosts.client.sockets.connect(hosts.address, hosts.port) as near,
    ):
        await (await listener.accept()).aclose()
        assert await near.receive_some() == b""
        with pytest.raises(trio.BrokenResourceError):
            while True:
                await near.send_all(b"more")


@contract
async def test_socket_errors_and_addresses(hosts: TwoHosts) -> None:
    sockets = hosts.server.sockets
    with pytest.raises(OSError):
        await hosts.client.sockets.connect(hosts.address, hosts.port)
    async with await sockets.listen(hosts.address, hosts.port):
        with pytest.raises(OSError) as raised:
            await sockets.listen(hosts.address, hosts.port)
    assert raised.value.errno == errno.EADDRINUSE
    assert not await sockets.answers("no address", hosts.port, PATIENCE_S)
    assert sockets.is_own_address(hosts.address) and not sockets.is_own_address("192.0.2.77")
    assert sockets.address_towards("127.0.0.1") is None


# ---- datagrams --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_datagrams_are_answered_for_known_hosts(kind: str, tmp_path: Path) -> None:
    async def story(hosts: TwoHosts) -> None:
        known = {hosts.address}
        on_note = {b"ping": b"pong", b"long": bytes(5000)}.get
        probes = (
            ProbeSocket(lambda: known, hosts.port, on_note)
            if kind == "real"
            else hosts.far.wires.probes(None, lambda: known, on_note)
        )
        assert await probes.tell(hosts.address, b"ping", PATIENCE_S) is None  # it does not run yet
        async with trio.open_nursery() as nursery:
            await nursery.start(probes.run)
            assert await probes.tell(hosts.address, b"other", 0.05) is None
            assert await probes.tell(hosts.address, b"ping", PATIENCE_S) == b"pong"
            assert await probes.tell(hosts.address, b"long", PATIENCE_S) == bytes(CONTENT_BYTES_MAX)
            assert await probes.probe(hosts.address, 1200, True, PATIENCE_S) > 0
            with pytest.raises(ValueError, match="a probe has"):
                await probes.probe(hosts.address, 70_000)
            known.clear()
            while not probes.refused_count:
                assert await probes.probe(hosts.address, timeout_seconds=0.05) is None
            assert probes.answered_count == 3
            nursery.cancel_scope.cancel()

    with two_hosts(kind, tmp_path) as hosts:
        hosts.run(story)


@pytest.mark.parametrize("kind", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_probes_are_seen_at_a_port_that_nobody_has(kind: str, tmp_path: Path) -> None:
    wanted, at_other_port, unasked = (bytes([each]) * PROBE_BYTES for each in range(3))

    async def send(hosts: TwoHosts) -> None:
        while True:
            for port, probe in ((hosts.port ^ 1, at_other_port), (hosts.port, unasked), (hosts.port, wanted)):
                hosts.client.sockets.send_probe(hosts.address, port, probe)
            await trio.sleep(0.01)

    async def story(hosts: TwoHosts) -> None:
        await_probes = hosts.server.sockets.await_probes
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, hosts)
            assert await await_probes(hosts.port, {wanted}, PATIENCE_S, ipv6=False) == {wanted}
            assert not await await_probes(hosts.port, {at_other_port}, 0.1, ipv6=False)
            assert not await await_probes(hosts.port, {wanted}, 0.1, ipv6=True)
            nursery.cancel_scope.cancel()

    with two_hosts(kind, tmp_path) as hosts:
        hosts.run(story)
