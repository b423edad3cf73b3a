"""A connection to a cluster, and calls to it whose failures are sentences."""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from operator import methodcaller
from typing import Any, TypeVar, cast
from urllib.parse import quote

import grpc

from cli import contexts, system
from cli.credentials import ca_rotation, expiry, renewal
from cli.failure import EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from cli.printing.plain_replies import without_colours
from cli.transport import ssh
from cli.transport.addresses import SOCKET_DEFAULT, host_port, race_records, records_of, why_unreachable
from cli.transport.call_errors import explain, is_final, is_refused_by_tls, refusal_code
from cli.transport.interrupts import close_channel, interruptible
from cli.transport.targets import Target, choose_target, holds_join_token, stored_target
from proto import control_pb2, control_pb2_grpc
from proto.contexts_pb2 import GetContextReply
from proto.rules.addresses import API_NAME, host_port_text
from proto.rules.callers import METHODS
from proto.rules.metadata import ALL_TENANTS, CA_REPLACED, EXPIRED, REGION, REGION_SILENT, TENANT, TOO_FAST
from proto.tenants_api_pb2 import CheckTenantsRequest

T = TypeVar("T")

CONNECT_SECONDS_MAX = 3.0
CALL_SECONDS_MAX = 30.0
RATE_LIMITED_SECONDS_MAX = (
    120.0  # for which a call is sent again while the leader is busy, or its caller above the limit
)
UNCHECKED_SECONDS_MAX = 2.0  # after which a voter is checked again before it is sent a change
MESSAGE_BYTES_MAX = 64 << 20
OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
    # A gRPC server hangs up on clients that ping an idle stream more often than every five minutes.
    ("grpc.keepalive_time_ms", 310_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.client_idle_timeout_ms", 2**31 - 1),  # never: an ssh tunnel takes one connection only
]


def connect(options: argparse.Namespace, *, prompts: bool = True, all_tenants: bool = False) -> Cluster:
    """The cluster that a command's options, or else the environment, choose. `all_tenants`: for commands about hosts,
    which tenants share."""
    for_people = getattr(options, "output", "json") != "json"
    tenant = ALL_TENANTS if all_tenants else chosen_tenant(options)
    target = choose_target(options.context, options.socket, os.environ)
    if prompts and holds_join_token(os.environ):
        print("warning: FAIRWAY_TOKEN holds a join token for hosts, so this command does not use it", file=sys.stderr)
    return Cluster(target, for_people=for_people, tenant=tenant, prompts=prompts)


def chosen_tenant(options: argparse.Namespace) -> str:
    """Empty where neither the options nor the environment name one."""
    named = getattr(options, "tenant", None)
    if not getattr(options, "all_tenants", False):
        return named or os.environ.get("FAIRWAY_TENANT", "").strip().strip("'\"")  # as files of variables leave it
    if named:
        raise CommandFailed(" ".join(options.command_words), "use either --tenant or --all-tenants", EXIT_USAGE)
    return ALL_TENANTS


def connect_local(options: argparse.Namespace) -> Cluster:
    """For what concerns one host: the daemon of this host, whatever the current context is, unless --context or
    FAIRWAY_CONTEXT names an ssh context."""
    path = os.environ.get("FAIRWAY_SOCKET")
    named = None if options.socket else options.context or (None if path else os.environ.get("FAIRWAY_CONTEXT"))
    if named and ssh.is_url(named):
        return Cluster(Target(addresses=[named]))
    if named:
        with contextlib.suppress(CommandFailed):
            context = contexts.read(contexts.folder_of(os.environ)).find(named)
            if context.is_ssh:
                return Cluster(Target(addresses=context.addresses[:1], context=named))
    return Cluster(Target(socket=options.socket or path or SOCKET_DEFAULT, for_one_host=True))


@dataclass(frozen=True)
class _Methods:
    """Stands in for a stub: each method goes through `call`, within `seconds_max` unless it is given a timeout."""

    call: Callable[[Callable[[Any], Any]], Any]
    seconds_max: float = CALL_SECONDS_MAX
    before: Callable[[str], None] = lambda _name: None

    def __getattr__(self, name: str) -> Callable[..., Any]:
        self.before(name)
        return lambda request, timeout=self.seconds_max: self.call(methodcaller(name, request, timeout=timeout))


class Cluster:
    """A connection that is made when first needed, to the first place that answers."""

    def __init__(self, target: Target, *, for_people: bool = False, tenant: str = "", prompts: bool = True) -> None:
        """`for_people`: what is in the replies is printed as text, to a terminal perhaps. `prompts`: ssh may ask for a
        passphrase."""
        self.target = target
        self._for_people = for_people
        self._prompts = prompts
        self.tenant = tenant  # that every call asks for; may be ALL_TENANTS
        self.region = ""  # that every call is passed on to; see cli/regions.py
        self.call_seconds_max = CALL_SECONDS_MAX  # of `ask` and `read`
        self._place = ""  # of the latest connection
        self._given_up: list[str] = []  # places, the latest last
        self._has_alternatives = True  # to the latest connection; not if every place was tried for it
        self._channel: grpc.Channel | None = None
        self._checked: grpc.Channel | None = None  # the one whose daemon knows tenants
        self._tunnel: ssh.Tunnel | None = None
        self._connecting = threading.Lock()
        self._checked_s = 0.0  # when the voter was last seen to have a leader
        self._open_streams = 0

    @property
    def is_local(self) -> bool:
        """Whether this is a host's own socket, which serves Local too."""
        return (bool(self.target.socket) or self.target.is_ssh) and not self.region

    def close(self) -> None:
        if self._channel is not None:
            close_channel(self._channel)
            self._channel = None
        if self._tunnel is not None:
            self._tunnel.close()
            self._tunnel = None

    @contextlib.contextmanager
    def for_thread(self) -> Iterator[Cluster]:
        """A connection for another thread's streams. Threads share an ssh session, since each would be a login."""
        if self.target.is_ssh:
            yield self
            return
        with contextlib.closing(Cluster(self.target, for_people=self._for_people, tenant=self.tenant)) as own:
            own.region = self.region
            own._reload()
            yield own

    def open(self, operation: str) -> None:
        """Connects now, which also brings a stored context up to date."""
        self._connect(operation)

    def channel(self) -> grpc.Channel:
        """For a caller that makes its own calls, and names tenant and region in them. Raises CommandFailed."""
        if self._channel is None:
            self._reload()
        return self._connect("")

    def sibling(self, target: Target, region: str = "") -> Cluster:
        """Another connection with the same tenant and settings."""
        other = Cluster(target, for_people=self._for_people, tenant=self.tenant, prompts=self._prompts)
        other.region = region
        return other

    def successor(self, *, failed: bool) -> Cluster:
        """A new connection, while the calls on this one go on. After a failure it tries this voter last."""
        following = self.sibling(self.target, self.region)
        following._given_up = self._without_place() if failed else self._given_up
        return following

    def has_leader(self) -> bool | None:
        """Whether the voter is still of use, as far as there is a choice. None: it does not answer."""
        channel, target = self._channel, self.target
        if channel is None or (self._tunnel is not None and not self._tunnel.is_open):
            return None
        if not target.pem:
            return True
        try:
            return _get_context(replace(target, folder=None), self._place, channel).has_leader
        except grpc.RpcError as error:
            return is_final(error) or (False if refusal_code(error) else None)
        except ValueError:  # another thread has closed the channel
            return None

    def ask(self, operation: str, *, repeatable: bool = False) -> control_pb2_grpc.ControlStub:
        """`call` for one request and one reply: `cluster.ask("remove the app").RemoveApp(request)`."""

        def check_level(method: str) -> None:
            if (rule := METHODS["fairway.v1.Control"][method]).level:  # an older daemon would not know the method
                require_levels(self, operation, [(rule.level, rule.feature)])

        methods = _Methods(partial(self._ask, operation, repeatable), self.call_seconds_max, check_level)
        return cast("control_pb2_grpc.ControlStub", methods)

    def read(self, operation: str) -> control_pb2_grpc.ControlStub:
        """The same for methods that change nothing, and so are repeatable."""
        return self.ask(operation, repeatable=True)

    def ask_once(self, operation: str, invoke: Callable[[control_pb2_grpc.ControlStub], T]) -> T:
        """Makes a call that a command can do without: it tries no other address, and waits for no rate limit."""
        return self._attempt(operation, lambda channel: invoke(self._control(channel)), False)

    def ask_local(self, operation: str) -> control_pb2_grpc.LocalStub:
        """The same for `local`."""
        return cast("control_pb2_grpc.LocalStub", _Methods(partial(self.local, operation)))

    def call(
        self, operation: str, invoke: Callable[[control_pb2_grpc.ControlStub], T], *, repeatable: bool = False
    ) -> T:
        """One call of Control. `operation` begins the message of a failure. With `repeatable`, the other
        addresses are tried where one is unavailable: only for what changes nothing the second time."""
        until_s, told = time.monotonic() + RATE_LIMITED_SECONDS_MAX, not sys.stderr.isatty()
        while True:
            try:
                return self._attempt(operation, lambda channel: invoke(self._control(channel)), repeatable)
            except CommandFailed as failure:  # the daemon pauses before this refusal
                if refusal_code(failure.__cause__) != TOO_FAST or time.monotonic() > until_s:
                    raise
            if not told:
                told = True
                print(f"The cluster is busy; trying again for up to {RATE_LIMITED_SECONDS_MAX:g} s.", file=sys.stderr)

    def local(self, operation: str, invoke: Callable[[control_pb2_grpc.LocalStub], T]) -> T:
        """One call of Local, which only a host's own socket serves."""
        if self.region:
            raise CommandFailed(operation, f"this needs a host of region {self.region}; run it there")
        return self._attempt(operation, lambda channel: invoke(control_pb2_grpc.LocalStub(channel)), False)

    def stream(
        self, operation: str, invoke: Callable[[control_pb2_grpc.ControlStub], Iterator[T]]
    ) -> Generator[T, None, None]:
        """The replies of a streaming call; the call is cancelled when the iterator is closed."""
        self._leave_failed_voter()
        self._open_streams += 1
        try:
            with interruptible(self._connect(operation)) as channel:
                replies = invoke(self._control(channel))
                try:
                    for reply in replies:
                        yield without_colours(reply) if self._for_people else reply
                finally:
                    if isinstance(replies, grpc.RpcContext):
                        replies.cancel()
        except grpc.RpcError as error:
            raise self._explain(operation, error) from error
        finally:
            self._open_streams -= 1

    def reconnect(self) -> None:
        """The next call connects anew, to the next address."""
        self.close()
        self._given_up = self._without_place()
        self._reload()

    def _without_place(self) -> list[str]:
        return [*(each for each in self._given_up if each != self._place), self._place]

    def _reload(self) -> None:
        """A command may run for days, while others renew its context."""
        target = self.target
        if target.folder is not None and target.pem:
            with contextlib.suppress(CommandFailed):
                stored = stored_target(contexts.read(target.folder), target.context)
                if not set(stored.addresses).isdisjoint(target.addresses):  # else it is another cluster's now
                    self.target = replace(target, addresses=stored.addresses, pem=stored.pem)

    def _control(self, channel: grpc.Channel) -> control_pb2_grpc.ControlStub:
        stub = control_pb2_grpc.ControlStub(channel)
        if self.tenant not in ("", ALL_TENANTS) and channel is not self._checked:
            # An older build would ignore the tenant and act in another one.
            _check_tenants(stub, self.tenant)
            self._checked = channel
        named = (TENANT, quote(self.tenant, safe="*")), (REGION, self.region)
        if metadata := tuple(each for each in named if each[1]):
            for name, method in list(vars(stub).items()):
                setattr(stub, name, partial(method, metadata=metadata))
        return stub

    def _ask(self, operation: str, repeatable: bool, invoke: Callable[[control_pb2_grpc.ControlStub], T]) -> T:
        try:
            return self.call(operation, invoke, repeatable=repeatable)
        except CommandFailed as failure:
            if refusal_code(failure.__cause__) != CA_REPLACED:
                raise
        self.reconnect()  # the call was refused before it began, and a stored context is renewed as it connects
        if self.target.refresh is not None and self.target.recover is not None:
            self.target = self.target.recover(self.target)
        return self.call(operation, invoke, repeatable=repeatable)

    def _attempt(self, operation: str, invoke: Callable[[grpc.Channel], T], repeatable: bool) -> T:
        attempts = max(len(self.target.places), 1) if repeatable else 1
        if not repeatable:
            self._leave_failed_voter()
        for attempt in range(attempts):
            try:
                with interruptible(self._connect(operation)) as channel:
                    reply = invoke(channel)
                return without_colours(reply) if self._for_people else reply
            except grpc.RpcError as error:
                failure = self._explain(operation, error)
                is_here = failure.exit_code == EXIT_UNREACHABLE and refusal_code(error) != REGION_SILENT
                if not is_here or attempt == attempts - 1 or not self._has_alternatives:
                    raise failure from error
                self.reconnect()
        raise AssertionError("every attempt returns or raises")

    def _leave_failed_voter(self) -> None:
        """It may have failed while the command built an image or waited for a confirmation."""
        channel, target = self._channel, self.target
        if channel is None or not target.pem or len(target.addresses) < 2 or self._open_streams:
            return
        if time.monotonic() - self._checked_s < UNCHECKED_SECONDS_MAX:
            return
        usable = self.has_leader()
        self._checked_s = time.monotonic()
        if not usable:
            self.reconnect()

    def _explain(self, operation: str, error: grpc.RpcError) -> CommandFailed:
        failure, tunnel = explain(operation, error), self._tunnel
        if failure.exit_code == EXIT_UNREACHABLE and not refusal_code(error) and tunnel and not tunnel.is_open:
            return CommandFailed(operation, tunnel.why_closed(), EXIT_UNREACHABLE)
        return failure

    def _connect(self, operation: str) -> grpc.Channel:
        with self._connecting:
            if self._tunnel is not None and not self._tunnel.is_open:
                self.close()
            if self._channel is None:
                if self.target.refresh is not None:
                    self.target = self.target.refresh(self.target)
                fresh = [each for each in self.target.places if each not in self._given_up]
                places = fresh + [each for each in self._given_up if each in self.target.places]
                open_any = self._open_ssh if self.target.is_ssh else self._open_best
                self._place, self._channel = open_any(operation, places)
                self._checked_s = time.monotonic()
            return self._channel

    def _open_ssh(self, operation: str, urls: Sequence[str]) -> tuple[str, grpc.Channel]:
        reasons = []
        for url in urls:
            try:
                self._tunnel = ssh.Tunnel(url, prompts=self._prompts)
                if self._tunnel.proxy:
                    through = {"grpc.enable_http_proxy": 1, "grpc.http_proxy": self._tunnel.proxy}
                    return url, grpc.insecure_channel("fairway-ssh:1", [*(dict(OPTIONS) | through).items()])
                return url, _open(self.target, self._tunnel.socket_path)
            except ssh.SshFailed as failure:
                reasons.append(str(failure))
        raise CommandFailed(operation, "; ".join(reasons), EXIT_UNREACHABLE)

    def _open_best(self, operation: str, places: Sequence[str], renews: bool = True) -> tuple[str, grpc.Channel]:
        """The first voter that answers and has a leader, so that no change is sent to one that is frozen, cut off or
        removed. Failing that, any daemon: the call itself then says what is wrong."""
        target, reasons, refused_by_tls = self.target, {}, False
        without_leader: list[tuple[str, str]] = []  # places, each with its address
        failing: list[tuple[str, str]] = []
        self._has_alternatives = True
        for place, address, error in race_records(places, _probe, records_of):
            if error is not None:
                reasons[place] = why_unreachable(place, error, for_one_host=target.for_one_host)
                continue
            channel = _open(target, address)
            try:
                if place.startswith("/"):
                    return place, channel
                reply = _get_context(target, place, channel)
                if reply.new_ca_due and renews and target.folder is not None:
                    with contextlib.closing(channel):
                        pem = ca_rotation.renewed(target.folder, target.context, target.pem, channel)
                    self.target = replace(target, pem=pem)
                    return self._open_best(operation, places, False)
                if reply.has_leader:
                    return place, channel
                without_leader.append((place, address))
            except grpc.RpcError as refusal:
                if renews and target.refresh and target.recover and refusal_code(refusal) == EXPIRED:
                    channel.close()
                    self.target = target.recover(target)
                    return self._open_best(operation, places, False)
                if is_final(refusal):
                    return place, channel
                by_tls = refusal.code() == grpc.StatusCode.UNAVAILABLE and is_refused_by_tls(refusal)
                if by_tls or refusal_code(refusal) == CA_REPLACED:
                    reasons[place], refused_by_tls = f"{place}: {explain('', refusal)}", True
                else:
                    failing.insert(0 if refusal_code(refusal) else len(failing), (place, address))
            channel.close()
        if refused_by_tls and renews and target.recover is not None:
            self.target = target.recover(target)
            if self.target.pem != target.pem:
                return self._open_best(operation, places, False)
        self._has_alternatives = False
        for place, address in without_leader + failing:
            return place, _open(target, address)
        message = "; ".join(reasons[each] for each in places if each in reasons) or "the context has no address"
        if refused_by_tls:
            message = _blame_context(target, message)
        elif target.folder is not None:
            message += f"\nIf the hosts have new addresses: fairway context update {target.context} --add-address HOST"
        raise CommandFailed(operation, message, EXIT_UNREACHABLE)


def _get_context(target: Target, place: str, channel: grpc.Channel) -> GetContextReply:
    """Also updates the stored context. Raises RpcError."""
    control = control_pb2_grpc.ControlStub(channel)
    reply = control.GetContext(renewal.question(target.pem), timeout=CONNECT_SECONDS_MAX)
    if reply.has_leader and target.folder is not None:
        renewal.refresh(target.folder, target.context, target.pem, place, reply, control)
        ca_rotation.remember_join_port(target.folder, target.context, reply.join_port)
    return reply


def _blame_context(target: Target, message: str) -> str:
    if target.folder is None:
        return message
    validity = expiry.Validity.of(target.pem["certificate"])
    problem = validity.problem(target.context) if validity is not None else ""
    return problem or f"{message}. After a rotation of the CA, a context must reach a join port once; {expiry.WAY_BACK}"


def _check_tenants(stub: control_pb2_grpc.ControlStub, tenant: str) -> None:
    """Raises grpc.RpcError, or CommandFailed."""
    try:
        stub.CheckTenants(CheckTenantsRequest(), timeout=CALL_SECONDS_MAX)
    except grpc.RpcError as error:
        if cast("Any", error).code() != grpc.StatusCode.UNIMPLEMENTED:
            raise
        message = "this host's fairwayd is too old for --tenant and FAIRWAY_TENANT; upgrade it, or leave the tenant out"
        raise CommandFailed(f"work in tenant {tenant}", message) from None


def _probe(place: str) -> None:
    """Connects and hangs up: an operating system error says more than gRPC does, and at once."""
    if place.startswith("/"):
        with system.unix_socket() as unix:
            unix.settimeout(CONNECT_SECONDS_MAX)
            unix.connect(place)
        return
    with socket.create_connection(host_port(place), timeout=CONNECT_SECONDS_MAX):
        pass


def _open(target: Target, place: str) -> grpc.Channel:
    if place.startswith("/"):
        # Without a plain authority some servers refuse the percent-encoded path.
        return grpc.insecure_channel(f"unix:{place}", [*OPTIONS, ("grpc.default_authority", "localhost")])
    credentials = grpc.ssl_channel_credentials(
        root_certificates=target.pem["ca"],
        private_key=target.pem["key"],
        certificate_chain=target.pem["certificate"],
    )
    address = host_port_text(*host_port(place))
    return grpc.secure_channel(address, credentials, [*OPTIONS, ("grpc.ssl_target_name_override", API_NAME)])


def feature_level_of(cluster: Cluster, operation: str) -> int:
    reply = cluster.read(operation).GetCluster(control_pb2.GetClusterRequest(brief=True))
    return max(reply.cluster.feature_level, 1)


def require_levels(cluster: Cluster, operation: str, needed: Sequence[tuple[int, str]]) -> None:
    """Raises CommandFailed if the cluster is below one of these levels. Each has a plural that says what needs it."""
    present = feature_level_of(cluster, operation) if needed else 0
    for level, what in needed:
        if present < level:
            raise CommandFailed(
                operation,
                f"{what} need feature level {level}, the cluster is at {present}: upgrade "
                "fairway on the hosts that run an older build (`fairway host ls -o wide` shows them)",
            )
