"""Requests, the answers to them, and how both ends behave. A number always gives the same case."""

# ruff: noqa: SIM905
from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

Fields = list[tuple[str, str]]
HTTP10, HTTP11, HTTP2 = "HTTP/1.0", "HTTP/1.1", "HTTP/2"
PLAIN, GUARDED, SECURE, MEMBER = "plain", "guarded", "secure", "member"  # kinds of route

METHODS = (
    ["GET"] * 6 + ["POST", "PUT"] * 4 + "HEAD HEAD DELETE PATCH OPTIONS TRACE PROPFIND M-SEARCH BAN QUERY get".split()
)
SEGMENTS = [
    *"a api v1 index.html A.b . .. ... %2e %2E%2e %2F %2f %5C %25 %252F %20 %00 %7e %41 % %zz %C3%A4 %ff".split(),
    *"a;b=c ; a:b @me a,b a+b a=b&c ~ * $ ! ' (x) [1] {x} a|b ^ ` \" <x> a\\b".split(),
    *("", "", "x" * 3000),
]
PARAMETERS = [
    *"a=1 a=2 b = a= =b q=a+b q=a%20b q=%2F..%2F q=/../ u=http://a//b?c a[]=1 q={x} a;b q=%zz q=%00 ? |^`\\".split(),
    *("", "q=ä".encode().decode("latin-1"), "q=" + "y" * 6000),
]
VALUES = [
    *("1", "", "a, b", "a,b", '"a, b"', "a  b", "a\tb", "a=b; c=d", "%41%", "%REQ(host)%", "*/*", ":", "\\"),
    *("ä€".encode().decode("latin-1"), "\xe4\xff", "z" * 5000),
]
NAMES = "X-One x-one X-ONE x-two SOAPAction X-Amz-Meta-a.b api_key X_Api-Key 1 a!#$%&'*+^`|~ Via Pragma".split()
REQUEST_FIELDS = [
    *[("Accept", "text/html, */*;q=0.8"), ("Accept", "a/b"), ("Accept-Encoding", "gzip, br"), ("Accept-Encoding", "")],
    *[("User-Agent", "a/1 (b; c)"), ("User-Agent", ""), ("Authorization", "Basic YTpi"), ("Authorization", "Bearer a")],
    *[("Content-Type", "text/plain;charset=UTF-8"), ("Content-Type", "application/grpc"), ("Content-Encoding", "gzip")],
    *[
        ("Range", "bytes=0-1,5-"),
        ("If-None-Match", 'W/"a", "b"'),
        ("If-Modified-Since", "Thu, 01 Jan 2015 00:00:00 GMT"),
    ],
    *[("Referer", "https://a.test/b?c"), ("Referer", "/a#b"), ("Referer", "android-app://a.b/"), ("Referer", "a b")],
    *[("Origin", "null"), ("Cache-Control", "no-cache"), ("Cache-Control", "max-age=0"), ("Max-Forwards", "0")],
    *[("X-Request-Id", "mine"), ("traceparent", "00-ab-cd-01"), ("X-B3-TraceId", "ab"), ("X-Client-Trace-Id", "a")],
    *[("grpc-timeout", "100S"), ("Proxy-Authorization", "Basic YTpi"), ("Priority", "u=1, i"), ("Early-Data", "1")],
    *[("X-Forwarded-For", "192.0.2.9"), ("X-Forwarded-Proto", "https"), ("X-Forwarded-Host", "a.test")],
    *[("X-Forwarded-Port", "1"), ("X-Real-IP", "192.0.2.9"), ("Forwarded", "for=a"), ("TE", "trailers")],
    *[("X-Forwarded-Client-Cert", "URI=a"), ("X-Envoy-Max-Retries", "1"), ("X-Envoy-Original-Path", "/a")],
    *[("X-Fairway-Source", "192.0.2.9"), ("X-Fairway-Referer", "a"), ("X-Ot-Span-Context", "a")],
]
ANSWER_FIELDS = [
    *[("Content-Type", "text/html"), ("Content-Type", "text/event-stream"), ("Content-Encoding", "gzip")],
    *[("Date", "Thu, 01 Jan 2015 00:00:00 GMT"), ("Server", "own/1"), ("ETag", 'W/"a"'), ("Vary", "Origin")],
    *[("Vary", "Cookie"), ("Location", "http://one.test:8001//a/../b"), ("Cache-Control", "no-store"), ("Age", "1")],
    *[("Cache-Control", "private"), ("WWW-Authenticate", 'Basic realm="a, b"'), ("WWW-Authenticate", "Negotiate")],
    *[("Set-Cookie", "a=1; Expires=Thu, 01 Jan 2015 00:00:00 GMT"), ("Set-Cookie", "b=2"), ("set-cookie", "a=")],
    *[("Access-Control-Allow-Origin", "*"), ("Retry-After", "1"), ("Alt-Svc", "clear"), ("X-Request-Id", "its")],
    *[("Proxy-Authenticate", "Basic"), ("Proxy-Status", "own"), ("grpc-status", "14"), ("Link", "</a>; rel=next")],
    *[("X-Envoy-Upstream-Service-Time", "1"), ("X-Envoy-Decorator-Operation", "a")],
]
OF_CONNECTION = [
    [("Connection", "close")],
    [("Connection", "keep-alive")],
    [("Connection", "Keep-Alive"), ("Keep-Alive", "timeout=5")],
    [("Connection", "X-Hop"), ("X-Hop", "1")],
    [("Proxy-Connection", "keep-alive")],
]
COOKIES = ["a=1", "b=", "c", 'd="x y"', "a=2; e=3", "f=1;g=2", "h=a,b", "i=" + "c" * 4000]
TRAILERS = [
    ("X-Sum", "1"),
    ("x-sum", "2"),
    ("grpc-status", "0"),
    ("Server-Timing", "a;dur=1"),
    ("x_y", ""),
    ("ETag", "a"),
]
STATUSES = [200] * 12 + [
    201,
    204,
    204,
    205,
    206,
    207,
    299,
    301,
    304,
    304,
    400,
    401,
    404,
    418,
    426,
    429,
    500,
    502,
    503,
    599,
]
UPGRADES = ["websocket", "WebSocket", "tcp", "SPDY/3.1", "a, b", "h2c", "TLS/1.2"]
SIZES = [0, 0, 1, 2, 100, 100, 1000, 4096, 16383, 16384, 16385, 65535, 65536, 70_000]
LARGE_SIZES = [300_000, 1_100_000, 5_000_000]  # more than the buffers of the proxy, and of the kernel


@dataclass
class Message:
    line: tuple[str, str]  # method and target, or status and reason
    version: str
    fields: Fields = field(default_factory=list)
    body: bytes = b""
    trailers: Fields = field(default_factory=list)

    def values(self, name: str) -> list[str]:
        return [value for each, value in self.fields if each.lower() == name]

    def tokens(self, name: str) -> list[str]:
        return [each.strip().lower() for value in self.values(name) for each in value.split(",")]

    @property
    def status(self) -> int:
        return int(self.line[0])

    @property
    def is_last(self) -> bool:
        """On its connection."""
        said = self.tokens("connection")
        return "close" in said or (self.version == HTTP10 and "keep-alive" not in said)


@dataclass
class Manner:
    """Of one end."""

    writes_slowly: bool
    reads_slowly: bool
    half_closes: bool  # after its message, or in a tunnel
    piece_bytes: int  # of a chunk or frame


@dataclass
class Case:
    number: int
    route: str
    to_http2: bool  # the protocol that the service declares
    request: Message
    hints: list[Message]
    answer: Message
    client: Manner
    server: Manner
    answers_early: bool  # the headers, before it reads the body
    tunnel: bytes  # which the client sends after 101, and the server repeats
    follow_up: str  # a second request on the connection: "", "after" or "pipelined"

    @property
    def service(self) -> str:
        return f"{self.route}{1 + self.to_http2}"


def has_body(request: Message, answer: Message) -> bool:
    return request.line[0] != "HEAD" and answer.status >= 200 and answer.status not in (204, 304)


def generate(number: int) -> Case:
    random = Random(number)
    version = random.choice([HTTP10, HTTP11, HTTP11, HTTP11, HTTP2, HTTP2])
    route = random.choice([PLAIN, PLAIN, GUARDED, SECURE, MEMBER])
    to_http2 = random.random() < (0.5 if version == HTTP2 else 0.1)
    upgrade = random.choice(UPGRADES) if version == HTTP11 and not to_http2 and random.random() < 0.2 else ""
    request = _request(random, version, f"{route}{1 + to_http2}.test", upgrade)
    if (version, route, to_http2) == (HTTP10, PLAIN, False) and random.random() < 0.3:
        del request.fields[0]
    switches = upgrade not in ("", "h2c", "TLS/1.2") and random.random() < 0.8
    answer = _answer(random, request, HTTP2 in (version, HTTP2 if to_http2 else ""))
    if switches:
        own = [("Connection", "Upgrade"), ("Upgrade", upgrade.partition(",")[0])]
        answer = Message(("101", "Switching Protocols"), HTTP11, own + _fields(random, ANSWER_FIELDS))
    hints = [Message(("100", "Continue"), HTTP11)] if request.values("expect") else []
    if version != HTTP10 and not upgrade and random.random() < 0.08:
        hints += [Message(("103", "Early Hints"), HTTP11, [("Link", f"</{n}>")]) for n in range(random.randint(1, 2))]
    client, server = _manner(random), _manner(random)
    client.half_closes &= version != HTTP2
    alone = upgrade or client.half_closes or server.half_closes or request.is_last or answer.is_last
    early = bool(request.body and answer.body) and random.random() < 0.15
    tunnel = _body(random)[:70_000] if switches else b""
    may_close = version == HTTP10 or (early and version == HTTP11)  # a pipelined request would reset the connection
    follow_up = "" if alone else random.choice(["", "after", "after" if may_close else "pipelined"])
    return Case(number, route, to_http2, request, hints, answer, client, server, early, tunnel, follow_up)


def _request(random: Random, version: str, host: str, upgrade: str) -> Message:
    method = random.choice(["GET", "GET", "POST"] if upgrade else METHODS)
    target = "/" + "/".join(random.choices(SEGMENTS, k=random.randint(0, 4)))
    if random.random() < 0.5:
        target += "?" + "&".join(random.choices(PARAMETERS, k=random.randint(0, 3)))
    host = random.choice([host, host, host, host.upper(), f"{host}:8443", f"{host}:80", f"{host}."])
    made = Message((method, target), version, [("Host", host), *_fields(random, REQUEST_FIELDS)])
    made.fields += [("Content-Type", "application/sql")] if method == "QUERY" and random.random() < 0.8 else []
    made.fields += [("Cookie", each) for each in random.choices(COOKIES, k=random.choice([0, 0, 1, 1, 3]))]
    if upgrade:
        made.fields += [("Connection", random.choice(["Upgrade", "keep-alive, upgrade"])), ("Upgrade", upgrade)]
        return made
    if version != HTTP2 and random.random() < 0.4:
        made.fields += random.choice([*OF_CONNECTION, [("Connection", "TE"), ("TE", "gzip")]])
    if random.random() < (0.9 if method in ("POST", "PUT", "PATCH") else 0.15):
        made.body = _body(random)
        _frame(random, made, streamed=version != HTTP10 and random.random() < 0.5)
        if made.body and version != HTTP10 and random.random() < 0.15:
            made.fields.append(("Expect", random.choice(["100-continue", "100-Continue"])))
    return made


def _answer(random: Random, request: Message, any_http2: bool) -> Message:
    version = HTTP11 if any_http2 or random.random() < 0.9 else HTTP10
    line = (str(random.choice(STATUSES)), random.choice(["OK", "Fine, thanks", "", "Not Found"]))
    made = Message(line, version, _fields(random, ANSWER_FIELDS))
    if not any_http2 and random.random() < 0.3:
        offer = [("Connection", "Upgrade"), ("Upgrade", "h2,h2c")]  # as Apache sends
        made.fields += random.choice([*OF_CONNECTION, offer])
    way = random.choice(["length", "length", "chunks", "end"])
    if not has_body(request, made):
        made.fields += [("Content-Length", "1234")] if way == "length" and made.status != 204 else []
        return made
    made.body = b"" if made.status == 205 else _body(random)
    if way == "length" or (way == "chunks" and HTTP10 not in (version, request.version)):
        _frame(random, made, streamed=way == "chunks")
    else:
        made.fields = [*(each for each in made.fields if each[0] != "Connection"), ("Connection", "close")]
    return made


def _frame(random: Random, message: Message, streamed: bool) -> None:
    message.fields.append(("Transfer-Encoding", "chunked") if streamed else ("Content-Length", str(len(message.body))))
    if streamed and random.random() < 0.5:
        message.trailers = random.sample(TRAILERS, random.randint(1, 3))
        message.fields += [("Trailer", ", ".join(name for name, _ in message.trailers))] * random.randint(0, 1)


def _fields(random: Random, known: Fields) -> Fields:
    made = random.sample(known, random.randint(0, 6))
    made += [(random.choice(NAMES), random.choice(VALUES)) for _ in range(random.randint(0, 4))]
    made += [(f"X-Many-{each}", "1") for each in range(150 if random.random() < 0.02 else 0)]
    random.shuffle(made)
    return made


def _body(random: Random) -> bytes:
    return random.randbytes(random.choice(LARGE_SIZES if random.random() < 0.03 else SIZES))


def _manner(random: Random) -> Manner:
    return Manner(*(random.random() < 0.1 for _ in range(3)), random.choice([1, 100, 4096, 16384, 1 << 20]))
