"""What may differ from a direct exchange: the changes that routes.md and mesh.md list, and nothing else."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from tests.proxy.differential.cases import HTTP2, HTTP10, HTTP11, MEMBER, SECURE, Case, Fields, Message, has_body
from tests.proxy.differential.ends import Seen
from tests.proxy.differential.ways import CLIENT, MESH, ROUTE, TRANSPARENT

_OF_ONE_HOP = {"connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"}
_OF_THE_PROXY = {"x-envoy-max-retries", "x-envoy-upstream-service-time", "x-fairway-source", "x-fairway-referer"}
_JOINED = {"accept", "accept-encoding", "authorization", "cache-control", "content-type", "pragma", "referer"}
_JOINED |= {"te", "user-agent", "vary", "via"}
_MOVED = {"content-length", "cookie", "referer", "te", "upgrade"}
_MORE_HTTP = ("h2c", "TLS/1.2")
_CALLER = "x-forwarded-client-cert"
REFUSED, HALF_CLOSED, DECLINED = "refused", "half-closed", "declined WebSocket"
Set = dict[str, str]  # headers that the proxy sets, with an expression for their value


def differences(case: Case, way: str, direct: Seen, seen: Seen) -> list[str]:
    if way == TRANSPARENT:
        return [f"{name} differs" for name, value in vars(direct).items() if value != getattr(seen, name)]
    if limit_met(case, way) == REFUSED:
        statuses = (400, 503) if _is_meshed(case, way) and (case.request.body or case.request.trailers) else (400,)
        is_told = seen.answer.status in statuses or seen.answer.values("grpc-status") if seen.answer else seen.error
        return [] if is_told and not seen.requests else ["it is not refused"]
    if limit_met(case, way) == HALF_CLOSED and _is_cut(direct, seen) and len(seen.requests) < 2:
        return [each for got in seen.requests for each in _of_request(case, way, direct.requests[0], got)]
    if len(seen.requests) != 1 or not seen.answer:
        return [f"{len(seen.requests)} requests; {seen.error or seen.answer!s:.400}"]
    found = [f"request: {each}" for each in _of_request(case, way, direct.requests[0], seen.requests[0])]
    found += [f"answer: {each}" for each in _of_answer(case, way, direct.answer, seen.answer)]
    if [(each.status, each.values("link")) for each in direct.hints[:1]] != [
        (each.status, each.values("link")) for each in seen.hints
    ]:
        found.append(f"interim answers: {seen.hints}")
    if seen.tunnel != direct.tunnel and not (case.client.half_closes and direct.tunnel.startswith(seen.tunnel)):
        found.append(f"{len(seen.tunnel)} of {len(direct.tunnel)} bytes in the tunnel")
    if (seen.second, seen.error) != (direct.second, "") and not _may_close(case, seen.answer):
        found.append(f"second answer: {seen.second[:80]!r} {seen.error}")
    return found


def limit_met(case: Case, way: str) -> str:
    """The documented limit for which an exchange need not be whole."""
    if way == TRANSPARENT:
        return ""
    met = {REFUSED: _is_refused(case, way), HALF_CLOSED: case.client.half_closes, DECLINED: _is_declined(case)}
    return next(filter(met.get, met), "")


def _is_cut(direct: Seen, seen: Seen) -> bool:
    """Where the connection's end is that of the body, the client cannot tell."""
    if not (answer := seen.answer):
        return bool(seen.error)
    unframed = not (answer.values("content-length") or answer.values("transfer-encoding"))
    return unframed and answer.body != direct.answer.body and direct.answer.body.startswith(answer.body)


def _is_refused(case: Case, way: str) -> bool:
    method, target = case.request.line
    by_http1 = case.request.version != HTTP2 or (_is_meshed(case, way) and not case.to_http2)
    return (by_http1 and not target.isascii()) or (method == "QUERY" and not case.request.values("content-type"))


def _is_meshed(case: Case, way: str) -> bool:
    return way == MESH or case.route == MEMBER


def _may_close(case: Case, answer: Message) -> bool:
    if case.client.half_closes and answer.status == 101:
        return True
    unknown_length = case.request.version == HTTP10 and not answer.values("content-length")
    return answer.is_last and (case.answers_early or unknown_length)


def _of_request(case: Case, way: str, sent: Message, got: Message) -> Iterator[str]:
    own: Set = {}
    fields = _without(sent, set(sent.tokens("connection")) - {"te"})
    host = "".join(sent.values("host")) or "no-host.fairway"
    if way == ROUTE:
        host = host.removesuffix(".")
        scheme, client = "https" if case.route == SECURE else "http", re.escape(CLIENT)
        own = {"x-forwarded-for": client, "x-real-ip": client, "x-forwarded-proto": scheme}
        own["x-forwarded-host"] = re.escape(host)
        dropped = re.compile("forwarded|x-forwarded-.*|.*_.*|x-envoy-original-path", re.IGNORECASE)
        fields = [each for each in fields if not dropped.fullmatch(each[0])]
    elif scheme := sent.values("x-forwarded-proto"):
        own["x-forwarded-proto"] = scheme[0]
    own["host"] = re.escape(host)
    if _is_meshed(case, way):
        own[_CALLER] = ".*;URI=spiffe://lone.fairway/" + ("ingress" if way == ROUTE else "default/site/caller")
    if _is_upgrade(sent):
        own |= {"upgrade": sent.values("upgrade")[0].replace(" ", " ?"), "connection": sent.values("connection")[0]}
    fields = [each for each in fields if each[0].lower() != "te" or each[1] == "trailers"]
    if got.line != sent.line:
        yield f"{got.line} for {sent.line}"
    if got.version != (HTTP2 if case.to_http2 else HTTP11):
        yield got.version
    yield from _of_message(case, replace(sent, fields=fields), got, own, may_count=True)


def _of_answer(case: Case, way: str, sent: Message, got: Message) -> Iterator[str]:
    own: Set = {} if sent.values("date") else {"date": ".* GMT"}
    if way == ROUTE and case.route == SECURE:
        own["alt-svc"] = 'h3=":443"; ma=86400'
    if _is_upgrade(case.request) and "upgrade" in sent.tokens("connection"):
        own |= {"upgrade": re.escape(*sent.values("upgrade")), "connection": "(?i)upgrade"}
    elif got.values("connection"):
        own["connection"] = "close|keep-alive"
    if _refuses_long_upload(case, way) and not got.values("content-length"):
        sent = replace(sent, fields=_without(sent, {"content-length"}))
    if got.status != sent.status:
        yield f"{got.line} for {sent.line}: {got.body[:80]!r}"
    elif _is_declined(case):
        yield from (f"{name} differs" for name in ("location", "set-cookie") if got.values(name) != sent.values(name))
    elif _is_http1(case) and sent.line[1] not in ("", got.line[1]):
        yield f"reason {got.line[1]} for {sent.line[1]}"
    else:
        yield from _of_message(
            case, replace(sent, fields=_without(sent, set())), got, own, has_body(case.request, sent)
        )


def _refuses_long_upload(case: Case, way: str) -> bool:
    is_early_error = case.answers_early and case.answer.status >= 300
    return is_early_error and len(case.request.body) > 16 << 10 and _is_meshed(case, way) and not case.to_http2


def _is_upgrade(request: Message) -> bool:
    return any(each not in _MORE_HTTP for each in request.values("upgrade"))


def _is_declined(case: Case) -> bool:
    return case.request.tokens("upgrade") == ["websocket"] and 200 <= case.answer.status < 400


def _is_http1(case: Case) -> bool:
    return case.request.version != HTTP2 and not case.to_http2


def _without(message: Message, also: set[str]) -> Fields:
    dropped = _OF_ONE_HOP | _OF_THE_PROXY | also
    return [each for each in message.fields if each[0].lower() not in dropped]


def _of_message(case: Case, sent: Message, got: Message, own: Set, may_count: bool) -> Iterator[str]:
    """`may_count`: the proxy may add the length of the body."""
    if got.body != sent.body:
        yield f"another body, of {len(got.body)} bytes for {len(sent.body)}"
    if _lowered(got.trailers) != _lowered(sent.trailers):
        yield f"trailers {got.trailers} for {sent.trailers}"
    if got.values("transfer-encoding"):
        own = own | {"transfer-encoding": "chunked"}
    elif may_count and got.values("content-length") and not sent.values("content-length"):
        own = own | {"content-length": str(len(sent.body))}
    for name, expression in own.items():
        if len(values := got.values(name)) != 1 or not re.fullmatch(expression, values[0]):
            yield f"{name} is {values}"
    wanted, found = (_by_name(each, own, _is_http1(case)) for each in (sent, got))
    for name in sorted(wanted.keys() | found.keys()):
        if wanted.get(name) != found.get(name):
            yield f"{name} is {found.get(name)!s:.100} for {wanted.get(name)!s:.100}"
    if wanted.keys() == found.keys() and _order(sent, own) != _order(got, own):
        yield f"order {_order(got, own)} for {_order(sent, own)}"
    if _is_http1(case):
        spelt = {name for name, _ in sent.fields}
        yield from (f"spelt {name}" for name, _ in got.fields if name.lower() in wanted and name not in spelt)


def _lowered(fields: Fields) -> Fields:
    return [(name.lower(), value) for name, value in fields]


def _by_name(message: Message, own: Set, is_http1: bool) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for name, value in _lowered(message.fields):
        if name not in own:
            found.setdefault(name, []).append(value)
    for name in found.keys() & _JOINED:
        found[name] = [",".join(filter(None, found[name]))]
    if "cookie" in found and not is_http1:
        found["cookie"] = ["; ".join(found["cookie"])]
    return found


def _order(message: Message, own: Set) -> list[str]:
    return list(dict.fromkeys(name for name, _ in _lowered(message.fields) if name not in own and name not in _MOVED))
