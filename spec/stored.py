"""The kinds of stored objects that operators name, one row each.

`inspect`, completion and the subjects of events follow from the rows. Imports nothing heavy: every command reads them.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Stored:
    """`word`: what the API calls one of them. `plural`: its table in the store, and its field in InspectReply.

    `listed_by`: the command that lists them; `WORD ls` where empty. `form`: "module:FORM" with the fields of a kind
    that is nothing but these. `create`, `ls`, `show` and `rm` follow from it, with `about` and an `example`.
    `lister`: "module:FUNCTION" of an `ls` that shows more than the fields."""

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
        """The words before `ls`, of a kind with a form."""
        return self.listed_by.removesuffix(" ls") or self.word

    @property
    def ls(self) -> str:
        return f"fairway {self.listed_by or f'{self.word} ls'}"


def noun_of(kind: str) -> str:
    """Returns the manual's word for a kind of object of the API."""
    return "host" if kind == "node" else kind


def with_article(word: str) -> str:
    return f"{'an' if word[0] in 'aeio' else 'a'} {word}"


# In the order in which `inspect NAME` looks for a name.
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
WORDS = {each.word: each for each in STORED}
WORD_OF = {each.plural: each.word for each in STORED}
