"""What the planners of one configuration share: services by name, and the clusters and keys used so far. Pure."""

from __future__ import annotations

import hashlib

from net.addresses import ipv6_of
from net.proxy.model import INGRESS, DesiredProxy, ProxySettings, SecretName
from net.proxy.syntax import Json, typed
from net.proxy.vouched import VouchedHeaders
from proto.http_pb2 import ProxySecret
from proto.objects_pb2 import FileMount, Frontend
from spec.http.pem import chain_and_key

# Each file that Envoy watches takes one of a user's 128 inotify instances, so the many files of keys are polled.
KEYS_POLLED_EVERY = "2s"


class Lacking(Exception):
    """A secret or a service is not known here yet. What needs it refuses requests meanwhile."""


class Parts:
    def __init__(self, desired: DesiredProxy, settings: ProxySettings) -> None:
        self.desired, self.settings = desired, settings
        self.clusters: dict[str, Json] = {}
        self.keys: dict[str, Json] = {}  # by the name of their file
        self.users: dict[str, str] = {}  # files for the password checker, by name
        self.vouched = VouchedHeaders(desired.services)
        self._services = {(each.tenant, each.app, each.service): each for each in desired.services}

    def sibling(self, service: Frontend, name: str) -> Frontend:
        """Of the same app."""
        found = self._services.get((service.tenant, service.app, name))
        if found is None:
            raise Lacking
        return found

    def secrets(self, *names: SecretName) -> list[bytes]:
        """Asks for each before it gives up, so that all are fetched together."""
        contents = [content for name in names if (content := self.desired.secret(name)) is not None]
        if len(contents) < len(names):
            raise Lacking
        return contents

    def files(self, *files: FileMount) -> list[bytes]:
        return self.secrets(*(SecretName(ProxySecret.KIND_FILE, each.file_id) for each in files if each.name))

    def source(self, name: str, **more: str) -> Json:
        return {"path_config_source": {"path": str(self.settings.folder / f"{name}.json"), **more}}

    def certificate(self, owner: str, *contents: bytes) -> Json:
        """The part of a TLS context that refers to it, and stays the same when it is renewed."""
        name = f"key-{hashlib.sha256(owner.encode()).hexdigest()[:24]}"
        if name not in self.keys:
            chain, key = chain_and_key(*contents)
            pair = {"certificate_chain": {"inline_string": chain}, "private_key": {"inline_string": key}}
            self.keys[name] = typed("extensions.transport_sockets.tls.v3.Secret", name=name, tls_certificate=pair)
        source = self.source(name, poll_interval=KEYS_POLLED_EVERY)
        return {"tls_certificate_sds_secret_configs": [{"name": name, "sds_config": source}]}

    def mutual_tls(self, own: Frontend | None, peer: Json) -> Json:
        """As a service, or as the ingress. `peer` matches the SPIFFE ID of the other end."""
        name = SecretName(ProxySecret.KIND_IDENTITY, own.service_id if own is not None else INGRESS)
        return {
            **self.certificate(f"identity {name.id}", *self.secrets(name)),
            "tls_params": {"tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3"},
            "validation_context": {
                "trusted_ca": {"inline_string": self.desired.ca_pem},
                "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": peer}],
            },
        }

    def both_families(self, *addresses: str) -> list[str]:
        prefix = self.desired.ipv6_prefix
        return [*addresses, *(ipv6_of(prefix, each) for each in addresses if prefix)]
