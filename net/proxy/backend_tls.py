"""Configures TLS from the proxy to a service that is not in the mesh. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import certifi

from net.proxy.builder import ConfigBuilder
from net.proxy.syntax import Json, extension, truthy_fields
from proto.http_pb2 import BackendTls
from proto.objects_pb2 import Frontend
from spec.http.files import authorities_in

# By default, Envoy as a client has no TLS 1.3, P-384, P-521 or Ed25519.
_PARAMETERS = {
    "tls_maximum_protocol_version": "TLSv1_3",
    "ecdh_curves": ["X25519", "P-256", "P-384", "P-521"],
    "signature_algorithms": [
        "ed25519",
        *(f"ecdsa_secp{curve}r1_sha{bits}" for curve, bits in ((256, 256), (384, 384), (521, 512))),
        *(f"rsa_{padding}_sha{bits}" for padding in ("pss_rsae", "pkcs1") for bits in (256, 384, 512)),
    ],
}


def transport_to(builder: ConfigBuilder, target: Frontend, tls: BackendTls, alpn: Sequence[str]) -> Json:
    """Returns Envoy's TLS transport socket for the service `target`. Raises NotAvailable if a CA file is missing."""
    name = tls.server_name or target.service
    context = truthy_fields(alpn_protocols=list(alpn), tls_params=_PARAMETERS)
    if not tls.unverified:
        custom_cas = [{"inline_string": authorities_in(pem)} for pem in builder.files(tls.ca)]
        context["validation_context"] = {
            "trusted_ca": custom_cas[0] if custom_cas else {"filename": certifi.where()},
            "match_typed_subject_alt_names": [{"san_type": "DNS", "matcher": {"exact": name}}],
        }
    return extension("transport_sockets.tls.v3.UpstreamTlsContext", sni=name, common_tls_context=context)
