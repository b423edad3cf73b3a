"""The search domains and options in a task's resolv.conf."""

from __future__ import annotations

import pytest

from net.dns.resolv_conf import search_domains, write_resolv_conf

OWN = "search shop.fairway.internal fairway.internal"


@pytest.mark.parametrize(
    ("host_file", "dns_search", "line"),
    [
        ("", [], OWN),
        ("domain old.test\nsearch lan.test office.test\n", [], f"{OWN} lan.test office.test"),
        ("search lan.test\n", ["own.test"], f"{OWN} own.test"),
        ("search lan.test\n", ["."], OWN),
        ("search a a b c d e\n", [], f"{OWN} a b c d"),
    ],
)
def test_a_task_searches_the_hosts_domains_unless_it_has_its_own(host_file, dns_search, line):
    assert line in write_resolv_conf("shop", "fairway.internal", search_domains(host_file), dns_search).splitlines()


def test_an_option_replaces_the_default_of_its_name():
    text = write_resolv_conf("shop", "fairway.internal", (), options=["ndots:5", "rotate"])
    assert text.endswith("options ndots:5 timeout:2 attempts:2 rotate\n")
