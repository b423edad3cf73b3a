"""Lists the kinds of stored objects that operators can refer to by name.

The list is used by `fairway inspect`, by shell completion, and to name the subject of an event. Every command loads
this module, so keep its imports light.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Stored:
    """Describes one kind of stored object.

    `word` is its name in the API. `plural` names its table in the store and its field in InspectReply. `listed_by` is
    the command that lists it, by default `WORD ls`.

    A kind that consists only of plain fields has a table of those fields (spec/forms.py), which `form` names as
    "module:NAME". Its `create`, `ls`, `show` and `rm` commands are generated from that, with `about` and `example` as
    help. `lister` names a custom `ls` that shows more than the fields, as "module:FUNCTION".
    """

    word: str
    plural: str
    listed_by: str = ""
    form: str = ""
    about: str = ""
    example: str = ""
    lister: str = ""

    @property
    def noun(self) -> str:
        return noun_of(self.word)

    @property
    def family(self) -> str:
        """Returns the command group of a kind with a form: the words before `ls`."""
        return self.listed_by.removesuffix(" ls") or self.word

    @property
    def ls(self) -> str:
        return f"fairway {self.listed_by or f'{self.word} ls'}"


def noun_of(kind: str) -> str:
    """Returns the manual's word for a kind of object of the API."""
    return "host" if kind == "node" else kind


def with_article(word: str) -> str:
    return f"{'an' if word[0] in 'aeio' else 'a'} {word}"


# `inspect NAME` searches the kinds in this order.
STORED = (
    Stored("service", "services"),
    Stored("task", "tasks", "ps"),
    Stored("app", "apps", "ls"),
    Stored("node", "nodes", "host ls"),
    Stored("image", "images"),
    Stored("volume", "volumes"),
    Stored("network", "networks"),
    Stored("secret", "files"),
    Stored("config", "files"),
    Stored("policy", "policies", "network policy ls"),
    Stored("registry", "registries"),
    Stored(
        "webhook",
        "webhooks",
        form="spec.webhooks:WEBHOOK",
        about="manage the receivers of alerts and events: webhooks, chats, e-mail and heartbeats",
        example="team --url https://chat.example.com/hooks/1 --event node --event service.rolled-back",
    ),
    Stored("maintenance", "maintenances"),
    Stored("schedule", "schedules", "maintenance schedule ls"),
    Stored(
        "signer",
        "signers",
        form="spec.signers:SIGNER",
        about="manage the keys that packages of Fairway must be signed with",
        example='release --key="$(cat public.pem)"',
    ),
    Stored(
        "issuer",
        "issuers",
        form="spec.http.issuers:ISSUER",
        about="manage the ACME servers that routes get certificates from",
        example="letsencrypt --email ops@example.com",
    ),
    Stored("certificate", "certificates", "route ls"),
    Stored(
        "fault",
        "faults",
        "chaos fault ls",
        form="spec.http.faults:FAULT",
        about="delay, fail or slow down HTTP requests for a while",
        example="slow --service shop/api --delay 2s --for 5m",
    ),
    Stored(
        "address",
        "addresses",
        "network address ls",
        form="spec.cluster_address:ADDRESS",
        about="manage the floating addresses and DNS names that lead to the cluster",
        example="front --ip 192.0.2.10",
        lister="cli.commands.addresses:ls",
    ),
    Stored("cluster", "clusters", "status"),
)
STORED_BY_NAME = {kind.word: kind for kind in STORED}
WORD_OF = {kind.plural: kind.word for kind in STORED}
