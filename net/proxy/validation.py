"""Asks Envoy whether it would accept routes, before any host gets them. Blocking."""

from __future__ import annotations

import json
import os
import subprocess

from net.proxy.listeners import listener, tls_for
from net.proxy.model import DesiredProxy, ProxySettings
from net.proxy.plan import RUNTIME, plan
from net.proxy.process import program_of, unprivileged
from net.proxy.syntax import Json, extension, http_filter

VALIDATE_S_MAX = 20.0
REASON_CHARACTERS_MAX = 300


def refusal(desired: DesiredProxy, settings: ProxySettings) -> str:
    """Envoy's reason; empty where it has none. Raises OSError, SubprocessError."""
    wanted = plan(desired, settings)
    # It validates only what is in its bootstrap file.
    chains = [
        {"filter_chain_match": {"server_names": [table["name"]]}, "filters": [_manager(table)]}
        for table in wanted.tables
    ]
    chains += [tls_for(name, {"tls_certificates": [key["tls_certificate"]]}) for name, key in wanted.keys.items()]
    if not chains:
        return ""
    static = {
        "listeners": [_untyped(listener("all", ["127.0.0.1"], 1, chains))],
        "clusters": [_untyped(each) for each in wanted.clusters.values()],
    }
    with os.fdopen(os.memfd_create("routes"), "w") as file:  # it holds secrets
        json.dump({"static_resources": static, "layered_runtime": RUNTIME}, file)
        file.flush()
        options = [
            "--mode",
            "validate",
            "--log-level",
            "critical",
            "--log-format",
            "%v",
            "--config-path",
            f"/dev/fd/{file.fileno()}",
        ]
        done = subprocess.run(
            [*unprivileged(settings), program_of(settings), *options],
            pass_fds=[file.fileno()],
            capture_output=True,
            timeout=VALIDATE_S_MAX,
            check=False,
        )
    return _reason(done.stderr.decode(errors="replace")) if done.returncode else ""


def _manager(table: Json) -> Json:
    return extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="all",
        route_config=_untyped(table),
        http_filters=[http_filter("router.v3.Router")],
    )


def _untyped(resource: Json) -> Json:
    return {name: value for name, value in resource.items() if name != "@type"}


def _reason(said: str) -> str:
    """Its last line. Before that, and in some messages, Envoy repeats the configuration with its secrets."""
    line = said.strip().rpartition("\n")[2].rpartition("': ")[2]
    return "it is not valid" if not line or "inline_" in line else line[-REASON_CHARACTERS_MAX:]
