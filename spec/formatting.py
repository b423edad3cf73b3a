"""Formats amounts and names for people: 512 MiB, 0.5 CPU, 4 s, web (tenant shop)."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterable, Sequence

_UNITS = ("bytes", "KiB", "MiB", "GiB", "TiB")


def bytes_text(count: int) -> str:
    """Formats a size as "512 MiB" or "1.5 GiB", truncated to one decimal place."""
    value = count
    unit = 0
    while value >= 1024 and unit < len(_UNITS) - 1:
        value //= 1024
        unit += 1
    whole, tenth = divmod(count * 10 // 1024**unit, 10)
    return f"{whole}.{tenth} {_UNITS[unit]}" if tenth else f"{whole} {_UNITS[unit]}"


def cpu_text(millis: int) -> str:
    """Formats thousandths of a core: 1500 becomes "1.5 CPU"."""
    whole, rest = divmod(millis, 1000)
    return f"{whole}.{rest:03d}".rstrip("0") + " CPU" if rest else f"{whole} CPU"


def duration_text(milliseconds: int) -> str:
    """Formats a duration as "500 ms", "4 s", "2 min", "36 h" or "365 days"."""
    if milliseconds < 1000:
        return f"{milliseconds} ms"
    if milliseconds < 120_000:
        return f"{milliseconds / 1000:.1f}".removesuffix(".0") + " s"
    if milliseconds < 7_200_000 or milliseconds % 3_600_000:
        return f"{milliseconds // 60_000} min"
    hours = milliseconds // 3_600_000
    return f"{hours} h" if hours < 48 or hours % 24 else f"{hours // 24} days"


def utc_text(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(unix_ms // 1000))


def share_text(millionths: int) -> str:
    """Formats a fraction as a percentage, such as "12.5%"."""
    return f"{millionths / 10_000:g}%"


def names_text(names: Sequence[str], noun: str, shown_max: int = 3) -> str:
    """Lists names as "host-1 and host-2", or counts them as "7 hosts" if there are more than `shown_max`."""
    if len(names) > shown_max:
        return f"{len(names)} {noun}"
    if len(names) <= 1:
        return "".join(names)
    return f"{', '.join(names[:-1])} and {names[-1]}"


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def in_tenant(name: str, tenant: str) -> str:
    """Appends the tenant to a name, for lists that span tenants. Omits the default tenant."""
    return name if tenant in ("", "default") else f"{name} (tenant {tenant})"


_TENANT_COMMANDS = (
    r"alert attach backup\sls\s--volume build chaos config cp debug deploy down events exec fault image inspect "
    "logs ls net network plan ps registry render restart rm route run scale secret service show stats stop task "
    "trigger volume webhook why"
)
_SUGGESTED_COMMAND = re.compile(
    rf"(?<![\w/.-])fairway (?=(?:{'|'.join(_TENANT_COMMANDS.split())})\b(?![^`'\n]*--tenant))"
)


def for_tenant(text: str, tenant: str) -> str:
    """Adds --tenant to the commands that a message suggests."""
    return _SUGGESTED_COMMAND.sub(lambda _: f"fairway --tenant {shlex.quote(tenant)} ", text) if tenant else text


def advice_in(tenant: str, text: str) -> str:
    """Adds --tenant to the commands that a message suggests, unless the tenant is the default one."""
    return text if tenant == "default" else for_tenant(text, tenant)


def program_text(command: Sequence[str]) -> str:
    """Returns a command's program, for messages. Omits the arguments, which may hold passwords."""
    return re.split(r"[\s=]", "".join(command[:1])[:80])[0]


def several_apps_text(name: str, apps: Iterable[str]) -> str:
    """Returns the error message for a service or task name that exists in several apps."""
    return f"{name!r} is in several apps; choose one of {', '.join(f'{app}/{name}' for app in sorted(set(apps)))}"
