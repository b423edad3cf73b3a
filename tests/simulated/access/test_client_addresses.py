"""Tokens and contexts hold the address in a host's label, where the host does not know its public one."""

from __future__ import annotations

import json

import pytest

from proto.formats import tickets
from tests.simulated.access.accounts import create_token, with_token


@pytest.mark.parametrize("label", ["client-address", "ingress-address"])
def test_tokens_and_contexts_get_the_labelled_address_and_keep_the_private_one(cluster, label):
    host = cluster.hosts[0]
    cluster.fairway("host", "label", host.name, f"{label}=203.0.113.1")
    token = create_token(cluster, "ci", "--role", "viewer")
    hosts = [address.host for address in tickets.decode(tickets.TOKEN, token).addresses]
    assert hosts == ["203.0.113.1", *(voter.address for voter in cluster.hosts)]
    with with_token(token):
        cluster.fairway("ls")
    exported = json.loads(cluster.fairway("context", "add-admin", "--export").stdout)
    assert exported["addresses"][:2] == ["203.0.113.1:7443", f"{host.address}:7443"]
