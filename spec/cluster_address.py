"""Defines the floating addresses and DNS names of the cluster's ingress and API (`fairway network address`).

A "hook" is a program that the leader runs to set DNS records or to move a floating address. A "sealed" field is stored
encrypted.

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py). `at` is the option being
checked, and collects its errors.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from proto.cluster_address_pb2 import ClusterAddress
from proto.rules.levels import SITES_LEVEL
from spec.constraints import constraint_problem
from spec.forms import Form, SealedLines
from spec.kinds import Choice, Duration, Flag, Text, TextList, one_of, rule_from_parser, text_of
from spec.network import FLOATING_ADDRESS
from spec.problems import KeyPath
from spec.table import Field

TTL_S_DEFAULT = 30
NAME_CHARACTERS_MAX = 180  # leaves room for the label of a region's TXT record
_DNS_NAME = r"(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?"


@dataclass(frozen=True)
class BuiltinHook:
    """Describes a built-in DNS hook.

    `needs` lists its required variables and `takes` its optional ones, without their common `prefix`. `assigns` is true
    if it can also move floating addresses.
    """

    prefix: str
    needs: tuple[str, ...]
    takes: tuple[str, ...]
    assigns: bool = False


BUILTIN_HOOKS = {
    "rfc2136": BuiltinHook("RFC2136_", ("SERVER", "KEY"), ("ZONE",)),
    "hetzner": BuiltinHook("HCLOUD_", ("TOKEN",), ("ENDPOINT",), assigns=True),
    "cloudflare": BuiltinHook("CLOUDFLARE_", ("API_TOKEN",), ("BASE_URL",)),
}


def parse_env_file(text: str) -> dict[str, str]:
    """Parses NAME=VALUE lines in shell or Docker syntax. Raises ValueError, which never shows a value."""
    variables = {}
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        if line and not line.startswith("#"):
            if (match := re.fullmatch(r"(?:export\s+)?([A-Za-z_]\w*)\s*=\s*(['\"]?)(.*)\2", line, re.ASCII)) is None:
                raise ValueError(f"line {number} is not NAME=VALUE")
            variables[match[1]] = match[3]
    return variables


class _DnsName(Text):
    def parse(self, value: Any) -> str:
        text = text_of(value).strip().removesuffix(".").lower()
        if not text.isascii():
            raise ValueError(f"{text!r} is not ASCII; write it in Punycode (xn--)")
        return text


def _hook_problem(text: str) -> str:
    is_valid = text in BUILTIN_HOOKS or text.startswith("/")
    return "" if is_valid else f"{text!r} is neither an absolute path nor {one_of(BUILTIN_HOOKS)}"


def _check(address: ClusterAddress, at: KeyPath) -> None:
    if bool(address.ip) == bool(address.dns_name):
        at.refuse("needs either --ip or --dns")
        return
    if address.ip:
        for key, value in (("ttl", address.ttl_s), ("family", address.family), ("all-regions", address.all_regions)):
            if value:
                at[key].refuse("needs --dns")
    if not address.hook:
        for key, setting in (("dns", address.dns_name), ("env", address.sealed_env)):
            if setting:
                at[key].refuse("needs --hook")
    elif (hook := BUILTIN_HOOKS.get(address.hook)) is not None:
        if address.ip and not hook.assigns:
            at["hook"].refuse(f"{address.hook} sets DNS records, and cannot assign an IP address")
        else:
            check_hook_env(address.hook, address.sealed_env, at)


def check_hook_env(hook_name: str, env: bytes, at: KeyPath) -> None:
    """Checks the environment variables of a built-in hook."""
    hook = BUILTIN_HOOKS[hook_name]
    try:
        variables = parse_env_file(env.decode(errors="replace"))
    except ValueError:
        return  # the field's own check reports this
    allowed_names = [hook.prefix + variable for variable in (*hook.needs, *hook.takes)]
    if missing := [variable for variable in allowed_names[: len(hook.needs)] if not variables.get(variable)]:
        at["env"].refuse(f"the hook {hook_name} needs {' and '.join(missing)}")
    for name in variables:
        if name.startswith(hook.prefix) and name not in allowed_names:
            at["env"].refuse(f"{name} is not {one_of(allowed_names)}")


def _fill_defaults(address: ClusterAddress) -> None:
    address.ClearField("status")
    if address.ip:
        address.ip = FLOATING_ADDRESS.parse(address.ip)
    else:
        address.ttl_s = address.ttl_s or TTL_S_DEFAULT


HOOK = Text(rule=_hook_problem)
HOOK_ABOUT = f"{', '.join(BUILTIN_HOOKS)}, or a program on the voters"
HOOK_ENV = Field(
    "env",
    "sealed_env",
    SealedLines(rule=rule_from_parser(parse_env_file), characters_max=16_384),
    "variable of the hook, stored encrypted; - reads them from standard input",
    "NAME=VALUE",
)
ADDRESS = Form(
    Field("ip", "ip", FLOATING_ADDRESS, "floating address, which one healthy host holds"),
    Field(
        "dns",
        "dns_name",
        _DnsName(_DNS_NAME, "app.example.com", what="a DNS name", characters_max=NAME_CHARACTERS_MAX),
        "name whose A and AAAA records follow the healthy ingress hosts",
        "NAME",
    ),
    Field("hook", "hook", HOOK, HOOK_ABOUT),
    HOOK_ENV,
    Field(
        "constraint",
        "constraints",
        TextList(Text(rule=constraint_problem), count_max=16),
        "use only such hosts, as in 'node.labels.zone == fra'",
    ),
    Field("ttl", "ttl_s", Duration(1000, 86_400_000, unit_ms=1000), f"of the records (default: {TTL_S_DEFAULT}s)"),
    Field(
        "family",
        "family",
        Choice(
            {
                "both": ClusterAddress.FAMILY_UNSPECIFIED,
                "ipv4": ClusterAddress.FAMILY_IPV4,
                "ipv6": ClusterAddress.FAMILY_IPV6,
            }
        ),
        "publish ipv4, ipv6 or both (default)",
    ),
    Field("all-regions", "all_regions", Flag(), "also publish the ingress hosts of the other regions"),
    rule=_check,
    settle=_fill_defaults,
    level=lambda _: SITES_LEVEL,
)
