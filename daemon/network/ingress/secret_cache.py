"""Fetches the keys and files that this host's proxy needs from voters, and caches them in memory.

The cache is also written to a RAM-backed folder, so that it survives a restart of the daemon. An "identity" is a
service's mesh certificate with its key.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Awaitable, Callable, Sequence

import grpc
import trio

from daemon.agent.disconnected.secret_cache import SecretCache
from daemon.node.errors import Refused
from daemon.node.identity.certificates import load_certificate
from net.proxy.model import ProxySettings, SecretName
from proto.formats.authorities import issuer_among
from proto.http_pb2 import ProxySecret, ReadProxySecretsReply, ReadProxySecretsRequest
from proto.process import clock, durable

logger = logging.getLogger(__name__)

FETCH_S_MAX = 2.0
NAMES_AT_ONCE_MAX = 200
IDENTITY_RENEWED_AFTER_S = 86_400
IDENTITIES_KEPT_MAX = 1024
_DISK_COPY_NAME = "held"
Source = Callable[[ReadProxySecretsRequest], Awaitable[ReadProxySecretsReply]]


class ProxySecretCache:
    """Caches the proxy's secrets. It learns which are needed from the planner's calls to `get`."""

    def __init__(
        self, settings: ProxySettings, sources: Callable[[], Sequence[Source]], copies: SecretCache | None = None
    ) -> None:
        self.survive_reboot = False  # whether to keep a copy on disk
        self._disk_copies = copies
        self._has_disk_copy: bool | None = None  # whether the copy on disk exists; None: unknown or outdated
        self.needed: set[SecretName] = set()
        self.signer_pem = b""  # the CA that must have issued the identities; empty: unknown
        self._path = settings.folder / "held"
        self._sources = sources
        self._cached: dict[tuple[int, str], ProxySecret] = {}
        self._has_unsaved_changes = False
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            data = (copies.read(_DISK_COPY_NAME) if copies is not None else None) or b""
        self._store(ReadProxySecretsReply.FromString(data))

    def get(self, name: SecretName) -> bytes | None:
        """Returns a secret and marks it as needed. After a renewal, returns the old one until the new one arrives."""
        self.needed.add(name)
        cached_secret = self._cached.get(name[:2])
        return cached_secret.content if cached_secret is not None else None

    def lacks(self, service_id: str) -> bool:
        """Returns whether the identity of a service is needed but not cached."""
        name = SecretName(ProxySecret.KIND_IDENTITY, service_id)
        return name in self.needed and name[:2] not in self._cached

    def outdated(self) -> list[SecretName]:
        return sorted(name for name in self.needed if not self._is_current(name))

    def has_outdated_identities(self) -> bool:
        return any(name.kind == ProxySecret.KIND_IDENTITY and name[:2] in self._cached for name in self.outdated())

    async def fetch(self) -> bool:
        """Fetches missing and outdated secrets, and returns whether any arrived."""
        any_arrived = False
        for source in self._sources():
            while names := self.outdated()[:NAMES_AT_ONCE_MAX]:
                try:
                    with trio.fail_after(FETCH_S_MAX):
                        self._store(
                            await source(
                                ReadProxySecretsRequest(secrets=[ProxySecret(**name._asdict()) for name in names])
                            )
                        )
                except (grpc.aio.AioRpcError, ConnectionError, Refused, trio.TooSlowError) as error:
                    logger.debug("a voter gave no keys for the proxy: %s", error)
                if not any(map(self._is_current, names)):
                    break
                any_arrived = True
        return any_arrived

    def forget_unneeded(self) -> None:
        for key in self._cached.keys() - {name[:2] for name in self.needed}:
            del self._cached[key]
            self._has_unsaved_changes = True

    def save(self) -> None:
        """Writes the secrets to the proxy's folder, which must already be mounted in memory."""
        if self._has_unsaved_changes:
            durable.write(self._path, self._serialised(), 0o600)
            self._has_unsaved_changes = False
            self._has_disk_copy = None

    def save_copy(self) -> None:
        """Writes or removes the copy on disk that survives a reboot. Blocking. Raises OSError."""
        if self._disk_copies is None or self._has_disk_copy == self.survive_reboot:
            return
        if self.survive_reboot:
            self._disk_copies.write(_DISK_COPY_NAME, self._serialised())
        else:
            self._disk_copies.remove(_DISK_COPY_NAME)
        self._has_disk_copy = self.survive_reboot

    def _serialised(self) -> bytes:
        return ReadProxySecretsReply(secrets=self._cached.values()).SerializeToString()

    def _store(self, reply: ReadProxySecretsReply) -> None:
        for secret in reply.secrets:
            if secret.kind == ProxySecret.KIND_IDENTITY and not self._is_from_signer(secret):
                continue  # the voter's state is out of date; the cached identity may still work
            self._cached[secret.kind, secret.id] = secret
            self._has_unsaved_changes = True

    def _is_from_signer(self, identity: ProxySecret) -> bool:
        return not self.signer_pem or _is_issued_by(identity.content, self.signer_pem)

    def _is_current(self, name: SecretName) -> bool:
        cached_secret = self._cached.get(name[:2])
        if cached_secret is not None and name.kind == ProxySecret.KIND_IDENTITY:  # its version is the time of issue
            is_recent = clock.unix_s() < int(cached_secret.version) / 1000 + IDENTITY_RENEWED_AFTER_S
            return is_recent and self._is_from_signer(cached_secret)
        return cached_secret is not None and cached_secret.version == name.version


@functools.lru_cache(IDENTITIES_KEPT_MAX)
def _is_issued_by(identity_pem: bytes, ca_pem: bytes) -> bool:
    return issuer_among(load_certificate(identity_pem), [load_certificate(ca_pem)]) is not None
