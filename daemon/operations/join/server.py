"""Serves the join port, which admits hosts and issues client certificates. Other voters relay to the leader.

Each connection carries one conversation over TLS 1.3 with this node's certificate: greeting, request, reply
(proto/host.proto). A relayed conversation is encrypted from the host to the leader; the relaying voter only prepends a
JoinOrigin message with the client's address.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

import trio

from daemon.access.exchange import Exchange
from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import certificate_pem
from daemon.node.identity.identity import Identity
from daemon.node.identity.tls import NodeTls
from daemon.node.join_port.frames import REQUEST_BYTES_MAX, FrameError, NoFrame, receive_frame, send_frame
from daemon.node.join_port.limits import AttemptLimiter, Connection, Connections, JoinPortLimits
from daemon.node.rpc.errors import is_removal
from daemon.operations.join.relay import Incoming, relay
from proto import host_pb2
from proto.accounts_api_pb2 import ExchangeReply, ExchangeRequest
from proto.process.sockets import Sockets
from proto.rotation_pb2 import Authority

logger = logging.getLogger(__name__)

RELAYED_TO_SENDER_MAX = 4  # concurrent connections from the leader's own address that are relayed back to it
_ACCEPT_BACK_OFF_S = 0.2
_CLOSE_S_MAX = 1.0

# On the leader: adds the host to the cluster. Raises Refused; DENIED for a token that is wrong.
Register = Callable[[host_pb2.JoinRequest, str], Awaitable[host_pb2.JoinReply]]


@dataclass(frozen=True)
class LeaderEndpoint:
    """Identifies the leader and its join port."""

    node_id: str
    address: str
    join_port: int
    reads_origins: bool = False  # whether it understands JoinOrigin; an older build would see it as invalid TLS


class JoinServer:
    """Serves the join port of a voter.

    `leader` returns the current leader, or None. `register(request, peer address)` is called only while this node
    leads. `authorities` returns the cluster's present and former CAs. `renew_without_leader` renews a host's
    certificate while there is no leader. `exchanges` maps each kind of credential to the function that trades it for a
    client certificate.

    `is_genuine` says whether a request has a valid token or key, and `is_voter` whether an address is a voter's, which
    may relay for other addresses. They keep unauthenticated clients from using up the limits of a legitimate host or
    voter at the same address.
    """

    def __init__(
        self,
        identity: Identity,
        register: Register,
        leader: Callable[[], LeaderEndpoint | None],
        sockets: Sockets,
        limits: JoinPortLimits | None = None,
        *,
        authorities: Callable[[], Sequence[Authority]] = tuple,
        renew_without_leader: Callable[[host_pb2.JoinRequest], host_pb2.JoinReply | None] = lambda _: None,
        exchanges: Mapping[str, Exchange] | None = None,
        is_genuine: Callable[[host_pb2.JoinRequest], bool] = lambda _: False,
        is_voter: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._exchanges = exchanges if exchanges is not None else {}
        self._is_genuine = is_genuine
        self._is_voter = is_voter
        self._authorities = authorities
        self._renew_without_leader = renew_without_leader
        self._sockets = sockets
        self._identity = identity
        self._tls = NodeTls(identity)
        self._register = register
        self._leader = leader
        self._limits = limits = limits if limits is not None else JoinPortLimits()
        bounds = limits.wrong_tokens_max, limits.wrong_token_window_ms, limits.wrong_token_addresses_max
        self._wrong_tokens = AttemptLimiter(*bounds)
        self._log_limiter = AttemptLimiter(*bounds)
        self._connections = Connections(limits)

    async def run(
        self, listen_address: str, port: int, *, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serves until cancelled; reports the port once it listens (port 0: any free one).

        Raises Refused (NOT_POSSIBLE) if the port cannot be opened.
        """
        listener = await _listen(self._sockets, listen_address, port)
        async with trio.open_nursery() as nursery, listener:
            task_status.started(listener.socket.getsockname()[1])
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:  # out of descriptors or memory: wait for other connections to end
                    logger.error("cannot accept connections of joining hosts: %s", error)
                    await trio.sleep(_ACCEPT_BACK_OFF_S)
                    continue
                nursery.start_soon(self._connection, stream)

    async def _connection(self, stream: trio.SocketStream) -> None:
        async with stream:
            try:
                address = str(stream.socket.getpeername()[0]).removeprefix("::ffff:")
            except OSError:
                return  # the peer has already disconnected
            scope = trio.CancelScope()
            connection = Connection(address, scope.cancel)
            try:
                with scope:
                    await self._serve(Incoming(stream), connection)
            except NoFrame:
                pass  # a host that is searching for its cluster reads only the greeting
            except (FrameError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError) as error:
                address = connection.address
                self._log(address, "the connection of %s to the join port failed: %s", address, _cause(error))
            except Exception:
                logger.exception("answering %s on the join port failed", connection.address)
            finally:
                self._connections.remove(connection)

    async def _serve(self, stream: Incoming, connection: Connection) -> None:
        from_voter = self._is_voter(connection.address)
        if not self._admit(connection, from_voter):
            return
        with trio.fail_after(self._limits.exchange_ms_max / 1000):
            origin = await stream.receive_origin()
        if origin and from_voter:
            self._connections.remove(connection)
            connection.address = origin
            if not self._admit(connection, False):
                return
        await self._answer_or_relay(stream, connection.address, was_relayed=bool(origin))

    def _admit(self, connection: Connection, from_voter: bool) -> bool:
        if self._connections.admit(connection, from_voter):
            return True
        self._log(
            connection.address, "too many connections to the join port: one from %s was closed", connection.address
        )
        return False

    def _log(self, address: str, text: str, *values: object) -> None:
        """Logs with a rate limit per address, so that unauthenticated clients cannot flood the log."""
        now_ms = trio.current_time() * 1000
        if not self._log_limiter.wait_ms(address, now_ms):
            self._log_limiter.note(address, now_ms)
            logger.info(text, *values)

    async def _answer_or_relay(self, stream: Incoming, address: str, was_relayed: bool) -> None:
        leader = self._leader()
        if leader is None:
            await self._answer(stream, address, "the cluster has no leader at the moment; try again in some seconds")
        elif leader.node_id == self._identity.node_id:
            await self._answer(stream, address, "")
        elif was_relayed or (leader.address == address and self._connections.count(address) > RELAYED_TO_SENDER_MAX):
            # A client may run on the leader's host, but this many connections from there mean that two voters each
            # believe that the other is the leader.
            await self._answer(stream, address, "the cluster is just choosing its leader; try again in some seconds")
        else:
            try:
                with trio.fail_after(self._limits.relay_connect_ms_max / 1000):
                    upstream = await self._sockets.connect(leader.address, leader.join_port)
            except (OSError, trio.TooSlowError) as error:
                self._log(address, "cannot relay a join to the leader at %s: %s", leader.address, error)
                endpoint = f"{leader.address} port {leader.join_port}"
                problem = f"the leader at {endpoint} cannot be reached from here; try again"
                await self._answer(stream, address, problem)
                return
            async with upstream:
                if leader.reads_origins:
                    await send_frame(upstream, host_pb2.JoinOrigin(address=address))
                await relay(stream, upstream, self._limits.relay_bytes_max, self._limits.relay_ms_max)

    async def _answer(self, stream: Incoming, address: str, problem: str) -> None:
        """Runs the conversation. A `problem` is sent as the error, unless `renew_without_leader` can answer."""
        tls_stream = trio.SSLStream(stream, self._tls.join_server_context(), server_side=True)
        with trio.move_on_after(self._limits.exchange_ms_max / 1000) as scope:
            await send_frame(tls_stream, self._greeting())
            request = await receive_frame(tls_stream, host_pb2.JoinRequest, REQUEST_BYTES_MAX)
        if scope.cancelled_caught:
            self._log(address, "%s was too slow on the join port", address)
            return
        if request.HasField("exchange"):
            reply = host_pb2.JoinReply(exchange=await self._exchange(request.exchange, address, problem))
        elif problem:
            reply = self._renew_without_leader(request) or host_pb2.JoinReply(error=problem, try_again=True)
        else:
            reply = await self._reply(request, address)
        with trio.move_on_after(self._limits.exchange_ms_max / 1000):
            await send_frame(tls_stream, reply)
        with trio.move_on_after(_CLOSE_S_MAX):
            await tls_stream.aclose()

    def _greeting(self) -> host_pb2.JoinGreeting:
        issuer = self._identity.issuer_of(self._identity.certificate) or self._identity.ca_certificate
        return host_pb2.JoinGreeting(ca_certificate_pem=certificate_pem(issuer), authorities=self._authorities())

    async def _exchange(self, request: ExchangeRequest, address: str, problem: str) -> ExchangeReply:
        try:
            if problem:
                raise Refused(problem, Kind.UNAVAILABLE)
            if (exchange := self._exchanges.get(request.WhichOneof("proof") or "")) is None:
                raise Refused("the cluster does not know this kind of credential; is it of another version?")
            with trio.move_on_after(self._limits.register_ms_max / 1000):
                return await exchange(request, address)
            raise Refused("the cluster did not answer in time; try again", Kind.UNAVAILABLE)
        except Refused as refused:
            self._log(address, "%s got no certificate: %s", address, refused.message)
            code = refused.code or refused.kind.value
            return ExchangeReply(error=refused.message, code=code, try_again=refused.kind is Kind.UNAVAILABLE)

    async def _reply(self, request: host_pb2.JoinRequest, address: str) -> host_pb2.JoinReply:
        wait_ms = self._wrong_tokens.wait_ms(address, trio.current_time() * 1000)
        if wait_ms > 0 and not self._is_genuine(request):
            seconds = f"{wait_ms / 1000:.0f} seconds"
            return host_pb2.JoinReply(error=f"too many wrong tokens came from {address}; try again in {seconds}")
        try:
            with trio.fail_after(self._limits.register_ms_max / 1000):
                return await self._register(request, address)
        except Refused as refused:
            if refused.kind is Kind.DENIED:
                self._wrong_tokens.note(address, trio.current_time() * 1000)
            self._log(address, "%s (%r) was not let in: %s", address, request.name[:64], refused.message)
            is_temporary = refused.kind is Kind.UNAVAILABLE
            return host_pb2.JoinReply(error=refused.message, removed=is_removal(refused), try_again=is_temporary)
        except trio.TooSlowError:
            return host_pb2.JoinReply(error="the cluster did not commit the new host in time; try again")


async def _listen(sockets: Sockets, address: str, port: int) -> trio.SocketListener:
    try:
        return await sockets.listen(address, port)
    except OSError as error:
        reason = "another program has it" if error.errno == errno.EADDRINUSE else str(error)
        raise Refused(
            f"the join port {port} cannot be opened on {address}: {reason}; set [join] port in the configuration",
            Kind.NOT_POSSIBLE,
        ) from error


def _cause(error: BaseException) -> str:
    return str(error.__cause__ or error) or type(error).__name__
