"""Signs the renewed certificate of a host."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import load_certificate, validity_unix_ms
from daemon.node.identity.file_sealing import required_key
from daemon.node.identity.key_wrapping import public_key_der, wrap
from daemon.node.identity.keys import node_id_of, public_key_sha256, requested_key
from daemon.node.identity.renewal_plan import has_api_name
from daemon.state.draft import Draft
from proto import host_pb2
from proto import objects_pb2 as objects


def sign_renewal(
    draft: Draft, cluster_key: bytes | None, node_id: str, request_pem: bytes
) -> host_pb2.RenewCertificateReply:
    """Signs a new certificate for the existing key of the calling node `node_id`, and stores its expiry.

    Raises Refused if the node is not in this cluster, or the request is for a key other than the node's.
    """
    cluster = cluster_of(draft.store)
    node = draft.store.get(objects.Node, node_id)
    if node is None:
        raise Refused(f"host {node_id} was removed from the cluster; let the host join again", Kind.DENIED)
    try:
        key = requested_key(request_pem)
    except ValueError as error:
        raise Refused(f"the certificate cannot be renewed: {error}") from error
    if node_id_of(key) != node_id or public_key_sha256(key) != node.public_key_sha256:
        raise Refused(f"the request is for another key than host {node.meta.name}'s", Kind.DENIED)
    pem = open_authority(cluster, cluster_key).sign_node(
        key, cluster.meta.id, draft.now_unix_ms, has_api_name(cluster, node.role)
    )
    updated_node = draft.edit(node)
    updated_node.certificate_expires_unix_ms = validity_unix_ms(load_certificate(pem))[1]
    if node.role == objects.NODE_ROLE_VOTER and not node.public_key:
        updated_node.public_key = public_key_der(key)
        # Encrypt the cluster key for this voter. If the store was restored from an older backup, the voter's own copy
        # may be from a later key rotation.
        updated_node.wrapped_cluster_key = wrap(required_key(cluster_key), updated_node)
    return host_pb2.RenewCertificateReply(certificate_pem=pem, ca_certificate_pem=cluster.ca_certificate_pem)
