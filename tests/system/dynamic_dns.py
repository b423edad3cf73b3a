"""A name server in a lab that takes dynamic updates."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

from lab.cluster import Lab
from tests.name_server import KEY, running_bind

FLOATING, NAME = "10.99.0.200", "app.example.test"
LOOK_UP = """
import sys, dns.message, dns.query
print(*(one for each in dns.query.tcp(dns.message.make_query(sys.argv[1], "A"), sys.argv[2], 5).answer for one in each))
"""


@contextlib.contextmanager
def name_server(lab: Lab, folder: Path) -> Iterator[str]:
    """Yields the variables of the hook."""
    address = lab.address(lab.client("dns"))
    with running_bind(folder, address, 53, lab.command_in("dns", ["env"])):
        yield f"RFC2136_SERVER={address}\nRFC2136_KEY={KEY}\n"


def records(lab: Lab) -> set[str]:
    return set(lab.run_in("dns", [sys.executable, "-c", LOOK_UP, NAME, lab.address("dns")]).stdout.split())
