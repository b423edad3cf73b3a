"""Manages DNS records by dynamic update (RFC 2136) with a TSIG key (RFC 8945), as in BIND, Knot and PowerDNS."""

from __future__ import annotations

import base64
import socket
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.tsig
import dns.update

from daemon.network.addresses.hooks.provider import Failure, Records
from proto.rules.addresses import address_in

REQUEST_S_MAX = 5
ALGORITHMS = {
    "hmac-md5": dns.tsig.HMAC_MD5,
    **{f"hmac-sha{size}": dns.name.from_text(f"hmac-sha{size}") for size in (1, 224, 256, 384, 512)},
}
_TSIG_ERRORS: dict[type, str] = {
    dns.tsig.PeerBadKey: "does not know this key, or knows it with another algorithm",
    dns.tsig.PeerBadSignature: "has another secret for this key",
    dns.tsig.PeerBadTime: "has a clock that differs from this host's by more than five minutes",
}


class Hook:
    def __init__(self, variables: Mapping[str, str]) -> None:
        self._server = variables["RFC2136_SERVER"]
        self.place = _parse_server(self._server)  # the server's host and port
        self._key = _key(variables["RFC2136_KEY"])
        self._zone = variables.get("RFC2136_ZONE", "")

    def replace(self, name: str, records: Records, ttl_s: int) -> None:
        """Replaces the records in one transaction.

        Servers silently ignore an update beside a CNAME, so the update requires that there is none.
        """
        owner = dns.name.from_text(name)
        update = dns.update.UpdateMessage(self._zone_of(name))
        update.absent(owner, "CNAME")
        if all(self._has_records(name, kind, values, ttl_s) for kind, values in records.items()):
            return
        for kind, values in records.items():
            update.delete(owner, kind)
            for value in values:
                update.add(owner, ttl_s, kind, value)
        self._send(update, name, " and ".join(records))

    def add_text(self, name: str, value: str, ttl_s: int) -> None:
        owner = dns.name.from_text(name)
        update = dns.update.UpdateMessage(self._zone_of(name))
        update.absent(owner, "CNAME")
        update.add(owner, self._read(name, "TXT")[1] or ttl_s, "TXT", value)  # a set of records has one TTL
        self._send(update, name, "TXT")

    def remove_text(self, name: str, value: str) -> None:
        update = dns.update.UpdateMessage(self._zone_of(name))
        update.delete(dns.name.from_text(name), "TXT", value)
        self._send(update, name, "TXT")

    def _send(self, update: dns.update.UpdateMessage, name: str, kinds: str) -> None:
        code = self._exchange(update).rcode()
        zone = update.origin
        if code == dns.rcode.YXRRSET:
            raise Failure(f"{name} has a CNAME record; remove it")
        if code != dns.rcode.NOERROR:
            hint = f"; its policy must allow {kinds} at {name}" if code == dns.rcode.REFUSED else ""
            raise Failure(f"{self._server} answers {dns.rcode.to_text(code)} to an update of zone {zone}{hint}")

    def texts(self, name: str) -> list[str]:
        return self._read(name, "TXT")[0]

    def _has_records(self, name: str, kind: str, values: Sequence[str], ttl_s: int) -> bool:
        """Returns whether the records already match.

        This avoids needless updates, which raise the zone's serial and are sent to the secondary servers.
        """
        current, current_ttl_s = self._read(name, kind)
        return sorted(current) == sorted(values) and current_ttl_s in (None, ttl_s)

    def _read(self, name: str, kind: str) -> tuple[list[str], int | None]:
        answer = self._query(name, kind)
        for rrset in answer.answer:
            if rrset.name == dns.name.from_text(name) and rrset.rdtype == dns.rdatatype.from_text(kind):
                return [record.to_text().strip('"') for record in rrset], rrset.ttl
        return [], None

    def _zone_of(self, name: str) -> dns.name.Name:
        if self._zone:
            return dns.name.from_text(self._zone)
        for owner in (dns.name.from_text(name), dns.name.from_text(name).parent()):  # the name itself may be a CNAME
            answer = self._query(owner.to_text(), "SOA")
            for rrset in (*answer.answer, *answer.authority):
                if rrset.rdtype == dns.rdatatype.SOA and owner.is_subdomain(rrset.name):
                    return rrset.name
        raise Failure(f"{self._server} does not tell the zone of {name}; set RFC2136_ZONE")

    def _query(self, name: str, kind: str) -> dns.message.Message:
        answer = self._exchange(dns.message.make_query(name, kind, flags=0))
        if answer.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN) or not answer.flags & dns.flags.AA:
            code = dns.rcode.to_text(answer.rcode())
            raise Failure(f"{self._server} is not authoritative for {name.removesuffix('.')} ({code})")
        return answer

    def _exchange(self, message: dns.message.Message) -> dns.message.Message:
        message.use_tsig(self._key)
        try:
            with socket.create_connection(self.place, REQUEST_S_MAX) as connection:
                connection.setblocking(False)
                answer = dns.query.tcp(message, connection.getpeername()[0], REQUEST_S_MAX, sock=connection)
        except (dns.exception.Timeout, OSError, EOFError) as error:
            reason = getattr(error, "strerror", "") or "no answer"
            raise Failure(f"{self._server} cannot be reached by TCP: {reason}") from None
        except dns.exception.DNSException as error:
            reason = _TSIG_ERRORS.get(type(error), f"sent a bad answer ({type(error).__name__})")
            raise Failure(f"{self._server} {reason}") from None
        if not answer.had_tsig and answer.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            raise Failure(f"{self._server} did not sign its answer")
        return answer


def _parse_server(server: str) -> tuple[str, int]:
    if ":" in server and "[" not in server and address_in(server) is not None:
        return server, 53
    try:
        parts = urlsplit(f"//{server}")
        if parts.hostname and not parts.path:
            return parts.hostname, parts.port or 53
    except ValueError:
        pass
    raise Failure("RFC2136_SERVER is not HOST or HOST:PORT")


def _key(text: str) -> dns.tsig.Key:
    """Parses a TSIG key in the format of `nsupdate -y`."""
    try:
        *algorithm, name, secret = text.split(":", 2)
        algorithm_name = ALGORITHMS[algorithm[0].lower().removesuffix(".") if algorithm else "hmac-sha256"]
        return dns.tsig.Key(name, base64.b64decode(secret, validate=True), algorithm_name)
    except (ValueError, KeyError, dns.exception.DNSException):
        raise Failure(
            f"RFC2136_KEY is not ALGORITHM:NAME:SECRET, with the secret in base64 and one of {', '.join(ALGORITHMS)}"
        ) from None
