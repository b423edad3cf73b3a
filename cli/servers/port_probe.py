"""Finds out which packets pass between servers that do not have Fairway yet.

Each server runs a short program in Perl, which every Debian and Ubuntu has, unlike Python. It sends from a source port
of its own, and watches for the other servers' ports on a packet socket (packet(7)). That socket gets packets before the
host's own firewall does, so it shows only what the network between the hosts drops. It changes nothing on the server.

A `Path` is one port that one server must reach on another.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Callable, Iterable, Sequence

from cli.servers.port_plan import Need, Path
from connection.transport import ssh_scripts

ROUNDS = 25  # 0.2 s each; TCP repeats a lost SYN after 1 s and 3 s
STEP_S_MAX = 30.0
LIFE_S_MAX = 900  # the program ends by itself after this time
SOURCE_PORTS = range(61_000, 65_000)  # above Linux's ephemeral ports
_PROGRAM = r"""
use strict;
use Socket qw(:DEFAULT :addrinfo);
use Fcntl;
$| = 1;
my ($prefix, $life_s, $rounds, $own_port, $first_port, $last_port, $listed_ports, @destinations) = @ARGV;
my ($AF_PACKET, $SO_ATTACH_FILTER, $SO_RCVBUFFORCE, $MSG_DONTWAIT) = (17, 26, 33, 64);
alarm $life_s;

sub report { print "$prefix@_\n" }
sub place { (getaddrinfo($_[0], $_[1], {flags => AI_NUMERICHOST, socktype => SOCK_DGRAM}))[1] or die "bad address\n" }

# Connecting a UDP socket only looks up the route.
my ($family, $address);
for my $destination (map { place($_, 9) } @destinations) {
    $family = $destination->{family};
    my $route;
    socket($route, $family, SOCK_DGRAM, 0) && connect($route, $destination->{addr}) or next;
    $address = (getnameinfo(getsockname($route), NI_NUMERICHOST | NI_NUMERICSERV))[1];
    last;
}
$address or die "it has no route to the other hosts\n";
my $is_ipv4 = $family == AF_INET;

sub bound {
    my ($type, $port) = @_;
    socket(my $socket, $family, $type, 0) or die "socket: $!\n";
    setsockopt($socket, SOL_SOCKET, SO_REUSEADDR, 1);
    setsockopt($socket, SOL_SOCKET, SO_LINGER, pack("ii", 1, 0));
    fcntl($socket, F_SETFL, O_NONBLOCK);
    return bind($socket, place($is_ipv4 ? "0.0.0.0" : "::", $port)->{addr}) ? $socket : undef;
}

# The filter (classic BPF) passes only the headers of packets from the probes' source ports.
my $ethernet_type = unpack "S", pack("n", $is_ipv4 ? 0x0800 : 0x86dd);
socket(my $tap, $AF_PACKET, SOCK_DGRAM, $ethernet_type) or die "packet socket: $!\n";
my @filter = ($is_ipv4 ? [0xb1, 0, 0, 0] : [0x01, 0, 0, 40], [0x48, 0, 0, 0], [0x35, 0, 2, $first_port],
    [0x25, 1, 0, $last_port], [0x06, 0, 0, 64], [0x06, 0, 0, 0]);
my $code = join "", map { pack "SCCL", @$_ } @filter;
setsockopt($tap, SOL_SOCKET, $SO_ATTACH_FILTER, pack("S x![P] P", scalar @filter, $code)) or die "filter: $!\n";
setsockopt($tap, SOL_SOCKET, $SO_RCVBUFFORCE, 4 << 20);

my @listeners;
for my $port (split /,/, $listed_ports) {
    my $listener = bound(SOCK_STREAM, $port);
    if ($listener && listen($listener, 1024)) { push @listeners, $listener } else { report "taken", $port }
}
my $datagrams = bound(SOCK_DGRAM, $own_port) or die "port $own_port: $!\n";
report "ready", $address;

my (%connections, @receivers, %seen);
for my $target (split " ", <STDIN> // exit) {
    my ($protocol, $host, $port) = split /,/, $target;
    if ($protocol eq "UDP") { push @receivers, place($host, $port)->{addr}; next }
    $connections{$target} = bound(SOCK_STREAM, $own_port) or die "port $own_port: $!\n";
    connect($connections{$target}, place($host, $port)->{addr});
}
for (my ($round, $has_ended) = (1, 0); !$has_ended; $round++) {
    if ($round <= $rounds) { send($datagrams, "fairway port check", 0, $_) for @receivers }
    vec(my $input = "", fileno STDIN, 1) = 1;
    $has_ended = select($input, undef, undef, 0.2);
    while (my $link = recv($tap, my $packet, 64, $MSG_DONTWAIT)) {
        next if unpack("x10 C", $link);  # it is addressed to another machine
        my $protocol = {6 => "TCP", 17 => "UDP"}->{ord substr($packet, $is_ipv4 ? 9 : 6, 1)} or next;
        my ($from, $to) = unpack "nn", substr($packet, $is_ipv4 ? 4 * (ord($packet) & 15) : 40);
        report "arrived", "$protocol,$from,$to" unless $seen{"$protocol,$from,$to"}++;
    }
    for my $target (grep { getpeername $connections{$_} } keys %connections) {
        report "connected", $target unless $seen{$target}++;
    }
    report "sent" if $round == $rounds;
}
report "done";
__END__
"""


class Probe:
    """Runs the program on one server. Close it after use."""

    def __init__(self, script: ssh_scripts.Script, source_port: int) -> None:
        self.source_port = source_port
        self._script = script
        self._reports: dict[str, set[str]] = {}

    def close(self) -> None:
        self._script.close()

    def values(self, key: str) -> set[str]:
        """Returns the values that the program has reported for a key so far."""
        for report_key, value in self._script.poll():
            self._reports.setdefault(report_key, set()).add(value)
        return self._reports.get(key, set())

    def is_past(self, key: str) -> bool:
        """Returns whether the program has reported the key, or has ended without it."""
        return bool(self.values(key)) or self._script.status is not None

    @property
    def address(self) -> str:
        """Returns the address from which the server reaches the others, or "" if the program did not start."""
        return min(self.values("ready"), default="")

    @property
    def has_ended(self) -> bool:
        self.values("done")
        return self._script.status is not None

    @property
    def problem(self) -> str:
        """Returns why the program has given no result."""
        return self._script.output.rpartition("\n")[2] or "it did not answer"

    def send_along(self, paths: Iterable[Path]) -> None:
        self._script.send(" ".join(map(_target, paths)) + "\n")

    def finish(self) -> None:
        self._script.end_input()


class Probes:
    """Runs the probes of one check. Close it after use."""

    def __init__(self, hosts_max: int) -> None:
        # The source ports are random, because firewalls may still track the connections of an earlier check.
        first_port = SOURCE_PORTS.start + secrets.randbelow(max(len(SOURCE_PORTS) - hosts_max, 1))
        self._source_ports = range(first_port, first_port + hosts_max)
        self._resources = contextlib.ExitStack()
        self.running: dict[str, Probe] = {}  # by the name of the host

    def close(self) -> None:
        self._resources.close()

    def start(self, name: str, url: str, destinations: Sequence[str], listening_ports: Sequence[int]) -> Probe:
        """Starts a server's probe, and waits until it is ready or has failed. Raises CommandFailed.

        The probe's address is that of the server's route to the first of `destinations` that it has a route to.
        """
        source_port = self._source_ports[len(self.running)]
        numbers = (LIFE_S_MAX, ROUNDS, source_port, self._source_ports[0], self._source_ports[-1])
        port_list = ",".join(map(str, listening_ports))
        arguments = [ssh_scripts.report_prefix(), *map(str, numbers), port_list, *destinations]
        script = ssh_scripts.Script(f"check {name}", url, 'LC_ALL=C exec perl - "$@"', arguments)
        probe = self._resources.enter_context(contextlib.closing(Probe(script, source_port)))
        script.send(_PROGRAM)
        _wait(lambda: probe.is_past("ready"))
        if probe.address:
            self.running[name] = probe
        return probe

    def closed(self, paths: Sequence[Path]) -> list[Path]:
        """Tries the paths, and returns those that are closed. It leaves out the paths of a probe that has failed."""
        probes = self.running.values()
        for name, probe in self.running.items():
            probe.send_along(path for path in paths if path.source.name == name)
        _wait(lambda: all(map(self._is_open, paths)) or all(probe.is_past("sent") for probe in probes))
        for probe in probes:
            probe.finish()
        _wait(lambda: all(probe.has_ended for probe in probes))  # fairwayd needs the ports that the probes listen on
        failed_hosts = {name for name, probe in self.running.items() if not probe.values("done")}
        conclusive_paths = (path for path in paths if failed_hosts.isdisjoint((path.source.name, path.target.name)))
        return [path for path in conclusive_paths if not self._is_open(path)]

    def has_arrived(self, path: Path) -> bool:
        """Returns whether the path's packets have come as far as the target's own firewall."""
        receiver = self.running.get(path.target.name)
        packet = f"{path.protocol},{self.running[path.source.name].source_port},{path.port}"
        return receiver is not None and packet in receiver.values("arrived")

    def _is_open(self, path: Path) -> bool:
        if _target(path) in self.running[path.source.name].values("connected"):
            return True
        return path.need in (Need.ESSENTIAL, Need.OPTIONAL) and self.has_arrived(path)


def _target(path: Path) -> str:
    return f"{path.protocol},{path.target.address},{path.port}"


def _wait(is_done: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + STEP_S_MAX
    while not is_done() and time.monotonic() < deadline_s:
        time.sleep(ssh_scripts.POLL_S)
