"""What each service is sent, what is made of its answer, and which options go together."""

from __future__ import annotations

import base64
import json
import random
from email.header import decode_header
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest

from daemon.monitoring.webhooks.formats import Envelope, Request, request_for
from daemon.monitoring.webhooks.http import retry_after_s
from daemon.monitoring.webhooks.message import Message
from proto import objects_pb2 as objects
from proto.webhooks_pb2 import Webhook
from spec.webhooks import WEBHOOK
from tests.daemon.monitoring.webhooks.servers import Got, http_server, private_tls
from tests.daemon.monitoring.webhooks.voter import Leader, alert

NASTY = '<!channel> @everyone <@1> [a](http://x.invalid) *b* ``` "q" \\ & {{.Id}} é'
MESSAGE = Message([alert(subject=NASTY, reason=f"{NASTY}\nsecond", task="web.1", log_lines=["first", NASTY])])


def request(kind: str, message: Message = MESSAGE, template: str = "", **headers: str) -> Request:
    webhook = Webhook(type=f"TYPE_{kind.upper()}", recipients=["-100"])
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return request_for(message, Envelope(webhook, "https://x.invalid/key?a=1", "prod", 5, template, headers))


def test_slack_gets_no_mention_link_or_markup() -> None:
    body = json.loads(request("slack").body)
    assert body["mrkdwn"] is False and not any(each in body["text"] for each in ("<", "@e", "]("))
    assert body["text"].startswith("[WARNING] host-down &lt;!channel&gt;") and "\n| first\n" in body["text"]


def test_discord_gets_escaped_text_and_one_code_block() -> None:
    sent = request("discord")
    body = json.loads(sent.body)
    assert sent.url.endswith("/key?a=1&wait=true") and body["allowed_mentions"] == {"parse": []}
    text, logs, after = body["content"].split("```")
    assert r"\[a\](http://x.invalid) \*b\* \`\`\`" in text and logs.startswith("\nfirst\n<!channel>") and not after


def test_telegram_gets_plain_text() -> None:
    sent = request("telegram")
    body = json.loads(sent.body)
    assert sent.url == "https://x.invalid/key/sendMessage?a=1" and body["chat_id"] == "-100"
    assert "parse_mode" not in body and "<!channel> @\u200beveryone" in body["text"]


def test_ntfy_gets_its_title_in_ascii() -> None:
    sent = request("ntfy", Message([alert(subject="größe\r\nActions: x", severity="ALERT_SEVERITY_CRITICAL")]))
    assert decode_header(sent.headers["title"])[0][0].decode() == "[CRITICAL] host-down größe Actions: x (prod)"
    assert sent.headers["priority"] == "5" and all(each.isascii() for each in sent.headers.values())


def test_json_has_the_texts_as_they_are() -> None:
    body = json.loads(request("json").body)
    assert (body["status"], body["events"], body["alerts"][0]["log_lines"]) == ("firing", [], ["first", NASTY])
    assert "<" not in body["text"]


def test_a_template_escapes_for_its_content_type() -> None:
    template = '{"do": "{{if eq .Status "firing"}}trigger{{else}}resolve{{end}}",'
    template += '"a": {"n": {{.Count}}}, "t": "{{.Text}}"}'
    sent = request("template", template=template)
    body = json.loads(sent.body)
    assert (sent.headers["content-type"], body["do"], body["a"]) == ("application/json", "trigger", {"n": 1})
    assert '"q" \\ & {{.Id}} é' in body["t"] and "<!channel>" not in body["t"] and "@everyone" not in body["t"]
    form = request("template", template="k=1&m={{.Text}}", content_type="application/x-www-form-urlencoded")
    assert parse_qs(form.body.decode()) == {"k": ["1"], "m": [body["t"]]}
    assert request("template", template="{{.Text}}").body.decode() == body["t"]


@pytest.mark.parametrize(
    ("kind", "field", "size_max"),
    [("slack", "text", 4000), ("discord", "content", 2000), ("telegram", "text", 4096), ("ntfy", "", 4095)],
)
def test_any_message_fits(kind: str, field: str, size_max: int) -> None:
    chance = random.Random(1)
    for _ in range(25):

        def text() -> str:
            return chance.choice("a&`💥@*é") * chance.choice((1, 80, 5000))

        logs = [text() for _ in range(chance.choice((0, 3, 50)))]
        alerts = [alert(subject=text(), reason=text(), log_lines=logs) for _ in range(chance.choice((1, 2, 60)))]
        body = request(kind, Message(alerts)).body
        said = json.loads(body)[field] if field else body.decode()
        assert 0 < (len(said.encode("utf-16-le")) // 2 if field else len(body)) <= size_max and "host-down" in said
        assert kind != "discord" or said.count("```") % 2 == 0


def test_the_newest_log_lines_are_kept_without_gaps() -> None:
    logs = ["short", *(f"{number} {'x' * 300}" for number in range(20))]
    text = json.loads(request("discord", Message([alert(log_lines=logs)])).body)["content"]
    assert "\n19 x" in text and "short" not in text


def test_chats_take_events_too() -> None:
    events = [objects.Event(kind="node", subject="a_b", action="down")]
    assert json.loads(request("discord", Message(events=events)).body)["content"] == r"node a\_b down"


@pytest.mark.parametrize(
    ("header", "body", "seconds"),
    [
        ("30", "", 30),
        ("Thu, 01 Jan 1970 00:01:00 GMT", "", 60),
        ("99999999", "", 3600),
        ("", '{"retry_after": 0.5}', 0.5),
        ("", '{"ok": false, "parameters": {"retry_after": 7}}', 7),
        ("-1", "", 0),
        ("soon", "", 0),
        ("", '{"retry_after": NaN}', 0),
        ("", "[]", 0),
    ],
)
def test_a_receiver_says_how_long_to_wait(header: str, body: str, seconds: float) -> None:
    assert retry_after_s(header, body, 0) == seconds


def test_login_headers_and_a_private_ca_are_used_and_never_quoted(tmp_path: Path) -> None:
    leader, (tls, pem), got = Leader(), private_tls("127.0.0.1", tmp_path), list[Got]()

    def answer(request: Got) -> tuple[int, dict[str, str], bytes]:
        got.append(request)
        echo = f"slow down\x1b {request.path} {request.headers['X-Key']} {request.headers['Authorization']} "
        return 429, {"Retry-After": "12"}, echo.encode() + b"x" * 1_000_000

    with http_server(answer, tls=tls) as url:
        fields = {"type": "TYPE_NTFY", "user": "me", "sealed_password": b"pw", "sealed_headers": b"X-Key: abcdefgh1"}
        assert "is not trusted" in leader.deliver(leader.webhook(f"{url}/topic", **fields)).problem
        answer_got = leader.deliver(leader.webhook(f"{url}/topic", ca_pem=pem, **fields))
    assert got[0].headers["Authorization"] == f"Basic {base64.b64encode(b'me:pw').decode()}"
    assert (answer_got.problem, answer_got.retry_after_s) == ("127.0.0.1 answers with status 429", 12)
    assert (
        answer_got.response_text.startswith("slow down *** *** Basic *** xx") and len(answer_got.response_text) == 200
    )


def test_a_tenant_reads_nothing_from_a_private_server(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    with http_server(lambda got: (200, {}, got.method.encode())) as url:
        webhook = Webhook.FromString(leader.webhook(url, type="TYPE_HEARTBEAT").SerializeToString())
        assert leader.deliver(webhook).response_text == "GET"
        webhook.confined = True
        assert "an address of the cluster itself" in leader.deliver(webhook).problem
        monkeypatch.setattr("daemon.monitoring.webhooks.delivery.tenant_refusal", lambda *_: "")
        answer = leader.deliver(webhook)
    assert (answer.status, answer.response_text) == ("status 200", "")


MAIL = {"type": "TYPE_EMAIL", "sealed_url": b"smtp://x", "sender": "a@x", "recipients": ["b@x"]}


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"sealed_url": b"smtp://x"}, "type: must be email"),
        ({"recipients": ["a@x"]}, "to: has no effect with the type json"),
        ({"type": "TYPE_SLACK", "events": ["audit"]}, "event: audit needs the type json"),
        ({"type": "TYPE_ALERTMANAGER", "events": ["node"]}, "event: must name alerts"),
        ({"type": "TYPE_TELEGRAM"}, "to: must name one chat"),
        ({"type": "TYPE_TEMPLATE"}, "template: is missing"),
        ({"type": "TYPE_TEMPLATE", "sealed_template": b'{"secret": {{.Text}}}'}, "template: does not give valid JSON"),
        ({"type": "TYPE_TEMPLATE", "sealed_template": b"secret {{.Txt}}"}, "template: .Txt is not one of .Status"),
        ({"sealed_headers": b"Bearer secret"}, "header: must be 'Name: value'"),
        ({"sealed_headers": b"Host: secret"}, "header: Host is set by Fairway"),
        ({"user": "me"}, "password: is missing"),
        (MAIL | {"sealed_url": b"smtp+insecure://x", "user": "me", "sealed_password": b"secret"}, "password: is never"),
        ({"type": "TYPE_NTFY"}, "url: must end with the topic"),
        (MAIL | {"recipients": ["b@x,c@x"]}, "to: 'b@x,c@x' is not one address"),
        (MAIL | {"sealed_url": b"smtp://169.254.7.7"}, "url: 169.254.7.7 is a link-local"),
        (MAIL | {"recipients": ["b@x\r\nBcc: c@x"]}, "to: 'b@x"),
        (MAIL | {"sender": ""}, "from: is missing"),
    ],
)
def test_options_that_do_not_go_together_are_refused(fields: dict[str, Any], problem: str) -> None:
    webhook = Webhook(meta=objects.Meta(name="team"), **{"sealed_url": b"https://x/"} | fields)
    (found,) = map(str, WEBHOOK.problems(webhook))
    assert found.startswith(problem) and "secret" not in found


@pytest.mark.parametrize("url", [b"smtps://x:587", b"smtp://x:465"])
def test_an_unusual_port_for_the_kind_of_tls_gets_only_a_warning(url: bytes) -> None:
    webhook = Webhook(meta=objects.Meta(name="team"), **MAIL | {"sealed_url": url})
    assert not WEBHOOK.problems(webhook) and "smtps:// on port 465" in WEBHOOK.warning(webhook)


def test_telegram_takes_a_topic_of_a_group() -> None:
    webhook = Webhook(meta=objects.Meta(name="a"), sealed_url=b"https://x/", type="TYPE_TELEGRAM", recipients=["-1:7"])
    assert not WEBHOOK.problems(webhook)
    body = json.loads(request_for(MESSAGE, Envelope(webhook, "https://x/", "", 0)).body)
    assert (body["chat_id"], body["message_thread_id"]) == ("-1", 7)


@pytest.mark.parametrize(
    ("template", "expected"), [('{"a": 1}', {"a": 1}), ("{}", {}), ('["{{slice .Text 0 11}}"]', ["host-down <"])]
)
def test_json_of_any_shape_is_sent_as_json(template: str, expected: Any) -> None:
    sent = request("template", template=template)
    assert (sent.headers["content-type"], json.loads(sent.body)) == ("application/json", expected)
