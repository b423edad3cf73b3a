"""Tokens and contexts get the addresses at which this machine reaches the cluster, also from an older cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.servers import reaching
from connection import contexts
from connection.transport.targets import Target
from proto import objects_pb2 as objects
from proto.accounts_api_pb2 import Ticket, VoterAddress
from proto.formats import tickets
from proto.rules.client_addresses import client_addresses

PEM = {"certificate": b"cert", "key": b"key", "ca": b"ca"}


@pytest.fixture(autouse=True)
def _without_ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))


def token(*hosts: str) -> str:
    addresses = [VoterAddress(host=host, api_port=7443, join_port=7445) for host in hosts]
    return tickets.encode(tickets.TOKEN, Ticket(addresses=addresses, secret=b"secret"))


def stored(folder: Path, added: list[str], voters: list[str]) -> Target:
    pem = {} if added and added[0].startswith("ssh://") else PEM
    contexts.add(contexts.read(folder), "prod", added + voters, pem, "id", voters)
    return Target(addresses=added + voters, context="prod", folder=folder)


@pytest.mark.parametrize(
    ("added", "own", "expected"),
    [
        (["203.0.113.1:7443", "b.example"], ["10.0.0.1"], ["203.0.113.1", "10.0.0.1", "b.example"]),
        (["100.64.0.1:7443"], ["203.0.113.1"], ["203.0.113.1", "100.64.0.1"]),
        (["localhost:7443", "203.0.113.1:17443", "10.0.0.1"], ["10.0.0.1"], ["10.0.0.1"]),
    ],
)
def test_a_token_gets_the_addresses_that_were_added_to_the_context(
    tmp_path: Path, added: list[str], own: list[str], expected: list[str]
) -> None:
    target = stored(tmp_path, added, [f"{host}:7443" for host in own])
    assert reaching.with_context_addresses(token(*own), target) == token(*expected)


def test_a_token_gets_the_addresses_of_an_ssh_context() -> None:
    target = Target(addresses=["ssh://root@203.0.113.1", "ssh://127.0.0.1:2222"])
    assert reaching.with_context_addresses(token("10.0.0.1"), target) == token("203.0.113.1", "10.0.0.1")


def test_only_a_token_without_an_outside_address_gets_a_note() -> None:
    assert "only private addresses, such as 10.0.0.1" in reaching.private_note(token("10.0.0.1"))
    assert not reaching.private_note(token("10.0.0.1", "fairway.example.com"))


@pytest.mark.parametrize(
    ("added", "role", "last"),
    [
        (["203.0.113.1:7443"], objects.NODE_ROLE_VOTER, "203.0.113.2:7443"),
        (["203.0.113.1:7443"], objects.NODE_ROLE_WORKER, "10.0.0.1:7443"),
        ([], objects.NODE_ROLE_VOTER, "10.0.0.1:7443"),
    ],
)
def test_a_context_that_does_not_use_the_voters_own_addresses_gets_a_new_voter(
    tmp_path: Path, added: list[str], role: objects.NodeRole.ValueType, last: str
) -> None:
    target = stored(tmp_path, added, ["10.0.0.1:7443"])
    reaching.add_to_context(target, "ssh://root@203.0.113.2", objects.Node(role=role, api_port=7443))
    assert contexts.read(tmp_path).find("prod").addresses[-1] == last


@pytest.mark.parametrize(
    ("labels", "first"),
    [
        ({}, []),
        ({"client-address": "host-1.example.com", "ingress-address": "203.0.113.1"}, ["host-1.example.com"]),
        ({"ingress-address": "2001:db8::1,203.0.113.1"}, ["2001:db8::1"]),
        ({"client-address": "https://example.com/"}, []),
        ({"client-address": "10.0.0.1"}, []),
    ],
)
def test_a_hosts_label_comes_before_its_own_address(labels: dict[str, str], first: list[str]) -> None:
    assert client_addresses(objects.Node(meta={"labels": labels}, address="10.0.0.1")) == [*first, "10.0.0.1"]
