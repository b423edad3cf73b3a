"""Members of tenants who load and deploy images, and registries in memory for the leader to pull from."""

from __future__ import annotations

import base64
import json
import tarfile
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.registry import client, guard
from tests.simulated.access.accounts import Holder, add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

APP = "name: {name}\nservices:\n  web: {{image: '{image}', {more}}}\n"


def member(cluster: Cluster, tenant: str, **fields: Any) -> Holder:
    add_tenant(cluster, tenant, **fields)
    return add_account(cluster, f"{tenant}-dev", grant("developer", tenant))


def load(who: Holder, version: str, name: str = "web:1") -> str:
    """Returns the manifest digest."""
    archive = write_archive(who.cluster.folder / "image.tar", name, version)
    return str(who.json("image", "load", str(archive))[0]["manifest_digest"])


def compose(app: str = "shop", image: str = "web:1", more: str = "pull_policy: never") -> str:
    return APP.format(name=app, image=image, more=more)


def deployed(who: Holder, app: str = "shop", image: str = "web:1", more: str = "pull_policy: never") -> str:
    """Returns the digest that the app's task runs."""
    who.deploy(compose(app, image, more))
    (task,) = who.json("ps", f"{app}/web")
    return str(task["image_digest"])


def names(who: Holder, *options: str) -> list[str]:
    return [
        name.removeprefix("docker.io/library/") for name in who.fairway("image", "ls", "-q", *options).stdout.split()
    ]


def refusal(who: Holder, *arguments: str, **options: Any) -> str:
    done = who.fairway(*arguments, ok=False, **options)
    assert done.returncode != 0, done.stdout
    return str(done.stderr)


class Registry:
    """One repository and tag, whatever is asked for. Other manifests in `blobs` are served by their digest."""

    def __init__(self, archive: Path) -> None:
        self.password = ""  # of the user ana; empty: anybody may pull
        self.tags: list[str] = []  # it lists two on a page
        self.stalls = False  # when it is asked for a blob
        self.address = "192.0.2.80"  # that its name resolves to
        self.requests: list[httpx.Request] = []
        with tarfile.open(archive) as tar:
            files = {each.name: tar.extractfile(each).read() for each in tar if each.isfile()}
        self.blobs = {name.removeprefix("blobs/").replace("/", ":"): data for name, data in files.items()}
        self.digest = json.loads(files["index.json"])["manifests"][0]["digest"]
        self.manifest = json.loads(self.blobs[self.digest])
        self.document = self.blobs[self.digest]

    async def answer(self, request: httpx.Request) -> httpx.Response:
        self.requests.append(request)
        login = f"Basic {base64.b64encode(f'ana:{self.password}'.encode()).decode()}"
        if self.password and request.headers.get("Authorization") != login:
            return httpx.Response(401, headers={"WWW-Authenticate": 'Basic realm="test"'})
        if request.url.path.endswith("/tags/list"):
            rest = [tag for tag in self.tags if tag > request.url.params.get("last", "")]
            link = {"Link": f'<{request.url.path}?last={rest[1]}>; rel="next"'} if rest[2:] else {}
            return httpx.Response(200, headers=link, json={"tags": rest[:2] or None})
        reference = request.url.path.rpartition("/")[2]
        if "/manifests/sha256:" in request.url.path and reference != self.digest and reference in self.blobs:
            return httpx.Response(200, headers={"Docker-Content-Digest": reference}, content=self.blobs[reference])
        if "/blobs/" not in request.url.path:
            return httpx.Response(200, headers={"Docker-Content-Digest": self.digest}, content=self.document)
        if self.stalls:
            await trio.sleep_forever()
        data = self.blobs.get(reference)
        return httpx.Response(404) if data is None else httpx.Response(200, content=_streamed(data))


async def _streamed(data: bytes) -> AsyncIterator[bytes]:
    yield data


class Registries:
    """All that the daemons' HTTP client reaches; it opens no socket."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder = folder
        self._hosts: dict[str, Registry] = {}
        transport = httpx.MockTransport(lambda request: self._hosts[request.url.host].answer(request))
        monkeypatch.setattr(httpx, "AsyncClient", partial(httpx.AsyncClient, transport=transport))
        monkeypatch.setattr(client, "_trust", lambda _endpoint: True)
        monkeypatch.setattr(guard, "resolve", self._resolve)

    def add(self, host: str, version: str = "1") -> Registry:
        self._hosts[host] = Registry(write_archive(self._folder / "pushed.tar", "", version))
        return self._hosts[host]

    async def _resolve(self, host: str, _port: int) -> list[str]:
        return [self._hosts[host].address]
