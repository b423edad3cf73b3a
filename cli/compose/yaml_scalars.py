"""Converts YAML scalars to values like Compose's parser (go-yaml 3): YAML 1.2 with the number formats of 1.1."""

from __future__ import annotations

import base64
import binascii
import re

_CONSTANTS: dict[str, object] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), float("nan")),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), float("inf")),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), float("-inf")),
}
_INTEGER = re.compile(r"([-+]?)(?:0[xX]([0-9a-fA-F]+)|0[bB]([01]+)|0[oO]([0-7]+)|0([0-7]+)|(0|[1-9][0-9]*))")
_BASES = (16, 2, 8, 8, 10)
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_INTEGER_MIN = -(1 << 63)
_INTEGER_MAX = (1 << 64) - 1
_TAG = "tag:yaml.org,2002:"


def value_of(text: str) -> object:
    """Returns the value of an unquoted scalar. Dates remain strings."""
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    first = text[0]
    if not (first.isdigit() or first in "+-."):
        return text
    digits = text.replace("_", "")
    match = _INTEGER.fullmatch(digits)
    if match:
        base_index = next(index for index, group in enumerate(match.groups()[1:]) if group is not None)
        number = int(match.group(base_index + 2), _BASES[base_index])
        number = -number if match.group(1) == "-" else number
        if _INTEGER_MIN <= number <= _INTEGER_MAX:
            return number
    if first.isdigit() or first in "+-":
        return _float(digits) if _FLOAT.fullmatch(digits) else text
    return _float(text) if _FLOAT.fullmatch(text) else text


def parse_tagged(tag: str, text: str) -> object:
    """Returns the value of an explicitly tagged scalar. A custom tag gives a string. Raises ValueError."""
    kind = tag.removeprefix(_TAG)
    if kind == tag or kind in ("str", "timestamp"):
        return text
    if kind == "binary":
        try:
            return base64.b64decode("".join(text.split()), validate=True).decode()
        except (binascii.Error, UnicodeDecodeError) as error:
            raise ValueError(f"is not the base64 of a text: {error}") from error
    value = value_of(text)
    if kind == "float" and type(value) is int:
        return float(value)
    if {"int": int, "float": float, "bool": bool, "null": type(None)}.get(kind) is not type(value):
        raise ValueError(f"{text!r} is not of the YAML type {kind}")
    return value


def number_text(value: object) -> str:
    """Converts a scalar to a string as Compose does: 1.10 becomes "1.1", and 1e3 becomes "1000"."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return _float_text(value)
    return "" if value is None else str(value)


def _float(text: str) -> object:
    value = float(text)
    return text if value in (float("inf"), float("-inf")) else value


def _float_text(value: float) -> str:
    if value != value:
        return "NaN"
    if value in (float("inf"), float("-inf")):
        return "+Inf" if value > 0 else "-Inf"
    if value == 0:
        return "-0" if str(value).startswith("-") else "0"
    digits, _, exponent = f"{value!r}".partition("e")
    power = int(exponent or 0)
    sign = "-" if digits.startswith("-") else ""
    whole, _, fraction = digits.removeprefix("-").partition(".")
    fraction = "" if fraction == "0" else fraction
    significant = (whole + fraction).lstrip("0")
    # `point` is the exponent for which the value equals 0.<significant> * 10**point.
    point = len(whole.lstrip("0")) + power if whole.lstrip("0") else power - (len(fraction) - len(significant))
    significant = significant.rstrip("0") or "0"
    if not -4 <= point - 1 < 21:
        rest = f".{significant[1:]}" if len(significant) > 1 else ""
        return f"{sign}{significant[0]}{rest}e{'-' if point - 1 < 0 else '+'}{abs(point - 1):02d}"
    if point <= 0:
        return f"{sign}0.{'0' * -point}{significant}"
    if len(significant) <= point:
        return sign + significant + "0" * (point - len(significant))
    return f"{sign}{significant[:point]}.{significant[point:]}"
