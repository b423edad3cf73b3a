"""Encodes log lines for external receivers. Does no I/O.

journald: the native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL). syslog: RFC 5424, with the octet counting of RFC
6587 and 5425 on streams. fluentd: the forward protocol, version 1, with acknowledgements. OTLP: opentelemetry-proto.

`tag` is the rendered log tag, as in Docker's `tag` option. `tag_values` holds the fields of that option's template,
such as "Name" and "ID".
"""

from __future__ import annotations

import struct
import time
from collections.abc import Mapping, Sequence

from proto import otlp_logs_pb2 as otlp
from proto.host_pb2 import LogLine
from proto.rules.log_receivers import FACILITIES

# RFC 5424 section 6.2.1
_ERROR = 3
_INFORMATION = 6
_OTLP_SEVERITY = {True: (17, "ERROR"), False: (9, "INFO")}
_EVENT_TIME = 0  # the extension type of the forward protocol


def journald(line: LogLine, tag: str, tag_values: Mapping[str, str]) -> bytes:
    """Encodes one journald datagram. A value that contains a newline is prefixed with its length."""
    fields = {
        "MESSAGE": line.text,
        "PRIORITY": str(_ERROR if line.standard_error else _INFORMATION).encode(),
        "SYSLOG_IDENTIFIER": tag.encode(),
        "CONTAINER_TAG": tag.encode(),
        "CONTAINER_ID": tag_values["ID"].encode(),
        "CONTAINER_ID_FULL": tag_values["FullID"].encode(),
        "CONTAINER_NAME": tag_values["Name"].encode(),
        "IMAGE_NAME": tag_values["ImageName"].encode(),
        "FAIRWAY_TENANT": tag_values.get("Tenant", "").encode(),  # missing in receivers saved by earlier releases
        "FAIRWAY_APP": tag_values["App"].encode(),
        "FAIRWAY_SERVICE": tag_values["Service"].encode(),
        "FAIRWAY_TIME_UNIX_NS": str(line.unix_ns).encode(),
    }
    return b"".join(
        name.encode() + (b"\n" + struct.pack("<Q", len(value)) if b"\n" in value else b"=") + value + b"\n"
        for name, value in fields.items()
    )


def syslog(line: LogLine, tag: str, tag_values: Mapping[str, str], facility: str = "") -> bytes:
    """Encodes an RFC 5424 message. `facility` is a name or number, and defaults to daemon."""
    seconds, nanoseconds = divmod(line.unix_ns, 1_000_000_000)
    moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{nanoseconds // 1000:06d}Z"
    names = f"{_printable(tag_values['DaemonName'], 255)} {_printable(tag, 48)} {_printable(tag_values['ID'], 128)}"
    return f"<{_priority(line, facility)}>1 {moment} {names} - - ".encode() + line.text


def syslog_local(line: LogLine, tag: str, tag_values: Mapping[str, str], facility: str = "") -> bytes:
    """Encodes an RFC 3164 message without a host, like syslog(3). Readers of /dev/log accept no other form."""
    moment = time.localtime(line.unix_ns // 1_000_000_000)
    month = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"][moment.tm_mon - 1]
    head = f"<{_priority(line, facility)}>{month} {moment.tm_mday:2d} {time.strftime('%H:%M:%S', moment)}"
    return f"{head} {_printable(tag, 48)}[{_printable(tag_values['ID'], 128)}]: ".encode() + line.text


def _priority(line: LogLine, facility: str) -> int:
    number = int(facility) if facility.isdecimal() else FACILITIES.index(facility or "daemon")
    return number * 8 + (_ERROR if line.standard_error else _INFORMATION)


def octet_counted(message: bytes) -> bytes:
    return b"%d %s" % (len(message), message)


def forward(lines: Sequence[LogLine], tag: str, tag_values: Mapping[str, str], chunk: str) -> bytes:
    """Encodes a Fluentd forward-mode message that asks the receiver to acknowledge `chunk`."""
    entries = []
    for line in lines:
        seconds, nanoseconds = divmod(line.unix_ns, 1_000_000_000)
        moment = struct.pack(">BBII", 0xD7, _EVENT_TIME, seconds & 0xFFFFFFFF, nanoseconds)
        record = {
            "log": line.text.decode(errors="replace"),
            "source": "stderr" if line.standard_error else "stdout",
            "container_id": tag_values["FullID"],
            "container_name": tag_values["Name"],
            "tenant": tag_values.get("Tenant", ""),
            "app": tag_values["App"],
            "service": tag_values["Service"],
            "node": tag_values["DaemonName"],
        }
        entries.append(b"\x92" + moment + _map(record))
    return b"\x93" + _text(tag) + _array(entries) + _map({"chunk": chunk})


def acknowledges(answer: bytes, chunk: str) -> bool:
    """Returns whether a Fluentd response is exactly {"ack": chunk}."""
    return answer == _map({"ack": chunk})


def acknowledgement_bytes(chunk: str) -> int:
    return len(_map({"ack": chunk}))


def otlp_request(lines: Sequence[LogLine], tag_values: Mapping[str, str]) -> bytes:
    """Encodes the body of an OTLP/HTTP export request."""
    resource = {
        "service.name": tag_values["Service"],
        "service.namespace": tag_values["App"],
        "fairway.tenant": tag_values.get("Tenant", ""),
        "service.instance.id": tag_values["FullID"],
        "container.id": tag_values["FullID"],
        "container.name": tag_values["Name"],
        "container.image.name": tag_values["ImageName"],
        "host.name": tag_values["DaemonName"],
    }
    records = []
    for line in lines:
        severity, text = _OTLP_SEVERITY[line.standard_error]
        stream = _attribute("log.iostream", "stderr" if line.standard_error else "stdout")
        records.append(
            otlp.LogRecord(
                time_unix_nano=line.unix_ns,
                observed_time_unix_nano=line.unix_ns,
                severity_number=severity,
                severity_text=text,
                body=otlp.AnyValue(string_value=line.text.decode(errors="replace")),
                attributes=[stream],
            )
        )
    scope = otlp.ScopeLogs(scope=otlp.Scope(name="fairway"), log_records=records)
    attributes = [_attribute(name, value) for name, value in resource.items()]
    logs = otlp.ResourceLogs(resource=otlp.Resource(attributes=attributes), scope_logs=[scope])
    return otlp.ExportLogsServiceRequest(resource_logs=[logs]).SerializeToString()


def _attribute(name: str, value: str) -> otlp.KeyValue:
    return otlp.KeyValue(key=name, value=otlp.AnyValue(string_value=value))


def _printable(text: str, length: int) -> str:
    """Restricts the text to RFC 5424's PRINTUSASCII. Empty text becomes "-"."""
    return "".join(letter if "!" <= letter <= "~" else "_" for letter in text)[:length] or "-"


def _text(value: str) -> bytes:
    """Encodes a MessagePack string."""
    data = value.encode()
    if len(data) < 32:
        return bytes([0xA0 | len(data)]) + data
    if len(data) < 256:
        return struct.pack(">BB", 0xD9, len(data)) + data
    if len(data) < 65_536:
        return struct.pack(">BH", 0xDA, len(data)) + data
    return struct.pack(">BI", 0xDB, len(data)) + data


def _map(value: Mapping[str, str]) -> bytes:
    """Encodes a MessagePack map of at most 15 pairs."""
    return bytes([0x80 | len(value)]) + b"".join(_text(name) + _text(text) for name, text in value.items())


def _array(items: Sequence[bytes]) -> bytes:
    return struct.pack(">BI", 0xDD, len(items)) + b"".join(items)
