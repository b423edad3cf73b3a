"""Writes and reads records through each program's own protocol. A record is one word, and may be written twice.

The clients connect to 127.0.0.1, so call them only in the network namespace of an engine's host.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import socket
import time
import uuid
import xmlrpc.client
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

import amqp
import pg8000.native
from paho.mqtt import client as mqtt

HOST = "127.0.0.1"
REQUEST_S_MAX, INSTALL_S_MAX = 15.0, 90.0
USER, PASSWORD, EMAIL = "ada", "long-secret", "ada@site.test"
PERSISTENT = 2  # a delivery mode of AMQP


class Client:
    """Speaks with the small sites in `in_images`. Every method raises an exception if its request fails."""

    def __init__(self, port: int) -> None:
        self.port = port

    def install(self) -> None:
        """Does what a user does once, after the first start."""

    def ping(self) -> None:
        self.read()

    def write(self, record: str) -> None:
        self.request("/", record)

    def read(self) -> set[str]:
        return set(self.request("/").split())

    def request(self, path: str, body: str | None = None, timeout_s: float = REQUEST_S_MAX, **headers: str) -> str:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=timeout_s)) as connection:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            connection.request("POST" if body else "GET", path, body, headers)
            text = (response := connection.getresponse()).read().decode()
        assert response.status < 300, f"{path}: {response.status} {text[-200:]}"
        return text


class WordPress(Client):
    def install(self) -> None:
        form = {"user_name": USER, "admin_email": EMAIL, "admin_password": PASSWORD, "admin_password2": PASSWORD}
        self.request("/wp-admin/install.php?step=2", urlencode(form), INSTALL_S_MAX)

    def ping(self) -> None:
        self.request("/wp-links-opml.php")

    def write(self, record: str) -> None:
        self._call("wp.newPost", {"post_title": record})

    def read(self) -> set[str]:
        return {each["post_title"] for each in self._call("wp.getPosts", {"number": 100})}

    def _call(self, method: str, argument: dict[str, Any]) -> Any:
        call = xmlrpc.client.dumps((1, USER, PASSWORD, argument), method)
        return xmlrpc.client.loads(self.request("/xmlrpc.php", call))[0][0]


class Gitea(Client):
    def install(self) -> None:
        form = {"db_type": "postgres", "db_host": "db:5432", "db_user": "gitea", "db_passwd": "secret"}
        form |= {"db_name": "gitea", "ssl_mode": "disable", "app_name": "Gitea", "run_user": "git", "domain": HOST}
        form |= {"repo_root_path": "/var/lib/gitea/repositories", "log_root_path": "/var/lib/gitea/log"}
        form |= {"ssh_port": "2222", "http_port": "3000", "app_url": f"http://{HOST}:3000/", "offline_mode": "on"}
        form |= {"admin_name": USER, "admin_email": EMAIL, "admin_passwd": PASSWORD, "admin_confirm_passwd": PASSWORD}
        page = self.request("/", urlencode(form), INSTALL_S_MAX)
        assert "flash-error" not in page, page.partition("flash-error")[2][:300]

    def write(self, record: str) -> None:
        with socket.create_connection((HOST, 2222), REQUEST_S_MAX) as ssh:  # it opens only after the installation
            assert ssh.recv(4) == b"SSH-"
        if record not in self.read():
            self.request("/api/v1/user/repos", f"name={record}", Authorization=f"Basic {_base64(f'{USER}:{PASSWORD}')}")

    def read(self) -> set[str]:
        return {each["name"] for each in json.loads(self.request("/api/v1/repos/search"))["data"]}


class Prometheus(Client):
    """Takes a fresh sample of the exporter's clock as the record."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._asked_unix_s: dict[str, float] = {}
        self._samples: dict[str, float] = {}

    def write(self, record: str) -> None:
        asked_unix_s = self._asked_unix_s.setdefault(record, time.time())
        self._samples[record] = min(each for each in self._scraped() if each > asked_unix_s)

    def read(self) -> set[str]:
        scraped = self._scraped()
        return {record for record, sample in self._samples.items() if sample in scraped}

    def _scraped(self) -> set[float]:
        found = json.loads(self.request("/api/v1/query", "query=node_time_seconds[2h]"))["data"]["result"]
        return {float(value) for series in found for _, value in series["values"]}


class Etcd(Client):
    def write(self, record: str) -> None:
        self.request("/v3/kv/put", json.dumps({"key": _base64(record)}))

    def read(self) -> set[str]:
        found = json.loads(self.request("/v3/kv/range", json.dumps(dict.fromkeys(("key", "range_end"), _base64("\0")))))
        return {base64.b64decode(each["key"]).decode() for each in found.get("kvs", ())}


class Redis(Client):
    def write(self, record: str) -> None:
        self._command(f"SET {record} 1")

    def read(self) -> set[str]:
        return set(self._command("KEYS *")[2::2])

    def _command(self, line: str) -> list[str]:
        with socket.create_connection((HOST, self.port), REQUEST_S_MAX) as connection, connection.makefile() as replies:
            connection.sendall(f"{line}\r\nQUIT\r\n".encode())
            *reply, _ = replies.read().splitlines()
        assert not reply[0].startswith("-"), reply
        return reply


class Postgres(Client):
    def write(self, record: str) -> None:
        self._run("insert into records values (:record)", record=record)

    def read(self) -> set[str]:
        return {record for (record,) in self._run("select * from records")}

    def _run(self, statement: str, **values: str) -> Any:
        with (
            socket.create_connection((HOST, self.port), REQUEST_S_MAX) as stream,
            pg8000.native.Connection(
                "postgres", database="shop", password="secret", sock=stream, ssl_context=False
            ) as db,
        ):
            return db.run(statement, **values)


class RabbitMq(Client):
    def write(self, record: str) -> None:
        with self._channel() as channel:
            channel.basic_publish_confirm(amqp.Message(record, delivery_mode=PERSISTENT), routing_key="records")

    def ping(self) -> None:
        with self._channel():  # reading would hide the messages from other readers
            pass

    def read(self) -> set[str]:
        with self._channel() as channel:  # closing it puts the messages back
            return {each.body for each in iter(lambda: channel.basic_get("records"), None)}

    @contextlib.contextmanager
    def _channel(self) -> Iterator[Any]:
        limits = {"connect_timeout": REQUEST_S_MAX, "read_timeout": REQUEST_S_MAX}
        with amqp.Connection(f"{HOST}:{self.port}", **limits) as connection:
            (channel := connection.channel()).queue_declare("records", durable=True, auto_delete=False)
            yield channel


class Mosquitto(Client):
    """Stores each record as the topic of a retained message."""

    def write(self, record: str) -> None:
        self._topics_until(record, retain=True)

    def read(self) -> set[str]:
        return self._topics_until(uuid.uuid4().hex, retain=False)

    def _topics_until(self, topic: str, retain: bool) -> set[str]:
        """Publishes a message, and returns the retained topics that arrive before it."""
        seen: dict[str, bool] = {}
        client, deadline = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2), time.monotonic() + REQUEST_S_MAX
        client.on_message = lambda _client, _data, message: seen.update({message.topic: message.retain})
        client.connect(HOST, self.port)
        try:
            client.subscribe("#")
            client.publish(topic, "1", retain=retain)
            while topic not in seen:
                assert client.loop() == mqtt.MQTT_ERR_SUCCESS and time.monotonic() < deadline
        finally:
            client.disconnect()
        return {each for each, retained in seen.items() if retained}


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
