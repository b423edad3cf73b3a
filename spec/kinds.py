"""Defines value types ("kinds"), each with its parsing, validation, display, and JSON schema.

A kind reads what `docker-compose config` would print: strings, numbers, lists and mappings in their long forms. It
writes the value into a protobuf field, and validates that field separately, since a message may not come from a file. A
"plan" is the output of `fairway plan`, which lists what a deploy would change. `at` is the key being read or checked,
and `at.refuse` records an error for it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from spec import formatting, values
from spec.problems import KeyPath

Schema = dict[str, Any]
# A rule returns an error message, or "" if the value is valid.
Rule = Callable[[Any], str]

LABEL_CHARACTERS_MAX = 60  # for a value shown in a plan


def rule_from_parser(read: Callable[[str], object]) -> Rule:
    """Returns a rule that calls `read` and reports its ValueError, if any."""

    def problem(text: str) -> str:
        try:
            read(text)
        except ValueError as error:
            return str(error)
        return ""

    return problem


_KIND_SCHEMA: Schema = {"type": ["string", "number", "boolean", "null"]}


class Kind:
    """Reads, validates and displays one scalar field. Kinds for lists, mappings and messages override `fill`."""

    schema = _KIND_SCHEMA

    def __init__(self, rule: Rule | None = None) -> None:
        self.rule = rule

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        """Reads `value` from the file into the field `name` of `message`."""
        try:
            setattr(message, name, self.parse(value))
        except ValueError as error:
            at.refuse(str(error))

    def parse(self, value: Any) -> Any:
        """Converts a value from the file to its stored form. Raises ValueError with a message for the user."""
        return text_of(value)

    def check(self, value: Any, at: KeyPath) -> None:
        """Validates a value as it is stored in the protobuf message."""
        if self.rule is not None and (problem := self.rule(value)):
            at.refuse(problem)

    def format_value(self, value: Any) -> str:
        return shortened(str(value))

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        """Describes a change for a plan. `old` or `new` is None if the field is unset."""
        return [f"{label} {self._or_none(old)} -> {self._or_none(new)}"]

    def _or_none(self, value: Any) -> str:
        return "none" if value is None else self.format_value(value)


class Text(Kind):
    """Reads a string. `form` is a pattern that all of it must match, and `like` an example for error messages."""

    def __init__(
        self,
        form: str = "",
        like: str = "",
        *,
        rule: Rule | None = None,
        characters_max: int = 4096,
        what: str = "a text",
    ) -> None:
        super().__init__(rule)
        self._pattern = re.compile(form) if form else None
        self._example = like
        self._what = what
        self._characters_max = characters_max

    def check(self, value: Any, at: KeyPath) -> None:
        if len(value) > self._characters_max:
            at.refuse(f"has {len(value)} characters; the limit is {self._characters_max}")
        elif self._pattern is not None and value and not self._pattern.fullmatch(value):
            at.refuse(f"{value!r} is not {self._what}" + (f"; write it like {self._example}" if self._example else ""))
        elif "\0" in value:
            at.refuse("contains a NUL character")
        else:
            super().check(value, at)


_FLAG_SCHEMA: Schema = {"type": ["boolean", "string"]}


_FLAG_WORDS = {"true": True, "yes": True, "on": True, "y": True, "false": False, "no": False, "off": False, "n": False}


class Flag(Kind):
    schema = _FLAG_SCHEMA

    def parse(self, value: Any) -> bool:
        flag = value if isinstance(value, bool) else _FLAG_WORDS.get(text_of(value).strip().lower())
        if flag is None:
            raise ValueError(f"{value!r} is neither true nor false")
        return flag

    def format_value(self, value: Any) -> str:
        return yes_or_no(value)

    def _or_none(self, value: Any) -> str:
        return self.format_value(bool(value))


class Amount(Kind):
    """Reads a bounded integer in the field's unit. In a message, 0 normally means unset and is not validated."""

    def __init__(self, low: int, high: int, rule: Rule | None = None) -> None:
        super().__init__(rule)
        self._low = low
        self._high = high

    def parse(self, value: Any) -> int:
        number = self.number(text_of(value).strip())
        if problem := self._range_problem(number):
            raise ValueError(problem)
        return number

    def number(self, text: str) -> int:
        """Converts text to a number in the field's unit. Raises ValueError with a message for the user."""
        raise NotImplementedError

    def check(self, value: Any, at: KeyPath) -> None:
        if problem := self._range_problem(value):
            at.refuse(problem)
        else:
            super().check(value, at)

    def _range_problem(self, value: int) -> str:
        if value < self._low:
            return f"must be at least {self.format_value(self._low)}"
        return f"must be at most {self.format_value(self._high)}" if value > self._high else ""


_INTEGER_SCHEMA: Schema = {"type": ["integer", "string"]}


class Integer(Amount):
    schema = _INTEGER_SCHEMA

    def number(self, text: str) -> int:
        try:
            return int(text)
        except ValueError:
            exact = values.decimal(text)
            if exact is None or exact != int(exact):
                raise ValueError(f"{text!r} is not a whole number") from None
            return int(exact)


_DURATION_SCHEMA: Schema = {"type": ["string", "integer"], "description": 'like "1m30s"'}


class Duration(Amount):
    """Reads a duration such as "1m30s", in units of `unit_ms` milliseconds."""

    schema = _DURATION_SCHEMA

    def __init__(self, low_ms: int = 0, high_ms: int = values.DURATION_MS_MAX, *, unit_ms: int = 1) -> None:
        super().__init__(low_ms // unit_ms, high_ms // unit_ms)
        self.unit_ms = unit_ms

    def number(self, text: str) -> int:
        return values.duration_ms(text) // self.unit_ms

    def format_value(self, value: Any) -> str:
        return formatting.duration_text(value * self.unit_ms)


_SIZE_SCHEMA: Schema = {"type": ["integer", "string"], "description": 'A size in bytes, or such as "64m"'}


class Size(Amount):
    """Reads a size such as "64m" as bytes. With `zero`, 0 means unset, as in Docker, regardless of `low`."""

    schema = _SIZE_SCHEMA

    def __init__(self, low: int = 0, high: int = values.SIZE_BYTES_MAX, *, zero: bool = False) -> None:
        super().__init__(low, high)
        self._zero_means_unset = zero

    def parse(self, value: Any) -> int:
        return 0 if self._zero_means_unset and text_of(value).strip() == "0" else super().parse(value)

    def number(self, text: str) -> int:
        return values.size_bytes(text)

    def format_value(self, value: Any) -> str:
        return formatting.bytes_text(value)


_NUMBER_SCHEMA: Schema = {"type": ["number", "string"]}


class Scaled(Amount):
    """Reads a number or percentage as a scaled integer. `number` parses it and `shown` formats it."""

    schema = _NUMBER_SCHEMA

    def __init__(self, number: Callable[[str], int], shown: Callable[[int], str], high: int, *, low: int = 0) -> None:
        super().__init__(low, high)
        self._number = number
        self._shown = shown

    def number(self, text: str) -> int:
        return self._number(text)

    def format_value(self, value: Any) -> str:
        return self._shown(value)


class Choice(Kind):
    """Maps a fixed set of words to the values of an enum or a flag."""

    def __init__(self, choices: Mapping[str, Any], *, hints: Mapping[str, str] | None = None) -> None:
        super().__init__()
        self.choices = dict(choices)
        self._hints = hints or {}
        self.schema = choice_schema(choices)
        self._shown = {value: word for word, value in reversed(self.choices.items())}

    def parse(self, value: Any) -> Any:
        text = text_of(value).strip()
        if text in self.choices:
            return self.choices[text]
        hint = self._hints.get(text, "")
        raise ValueError(f"{text!r} is not {one_of(self.choices)}" + (f" ({hint})" if hint else ""))

    def check(self, value: Any, at: KeyPath) -> None:
        if value not in self._shown:
            at.refuse(f"must be {one_of(self.choices)}")

    def format_value(self, value: Any) -> str:
        return self._shown.get(value, str(value))

    def _or_none(self, value: Any) -> str:
        return self.format_value(0 if value is None else value)


class TextList(Kind):
    """Reads a list of scalars of the kind `each`, dropping duplicates."""

    def __init__(self, each: Kind | None = None, *, count_max: int = 256, what: str = "entries") -> None:
        super().__init__()
        self._item_kind = each or Text()
        self._count_max = count_max
        self._what = what
        self.schema = {"anyOf": [self._item_kind.schema, {"type": "array", "items": self._item_kind.schema}]}

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        target = getattr(message, name)
        seen = set(target)
        for key_path, item in elements(value, at, single=True):
            try:
                parsed = self._item_kind.parse(item)
            except ValueError as error:
                key_path.refuse(str(error))
            else:
                if parsed not in seen:
                    seen.add(parsed)
                    target.append(parsed)

    def check(self, value: Any, at: KeyPath) -> None:
        if len(value) > self._count_max:
            at.refuse(f"has {len(value)} {self._what}; the limit is {self._count_max}")
            return
        for index, item in enumerate(value):
            self._item_kind.check(item, at[index])

    def format_value(self, value: Any) -> str:
        return shortened(", ".join(map(self._item_kind.format_value, value)))

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return set_changes(label, old, new, self._item_kind.format_value) or [f"{label}: another order"]


_WORDS_SCHEMA: Schema = {"anyOf": [{"type": ["string", "null"]}, {"type": "array", "items": Kind.schema}]}


class CommandLine(Kind):
    """Reads a command into a StringList, from a list or a string with shell quoting. Null leaves it unset."""

    schema = _WORDS_SCHEMA

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        if value is None:
            return
        target = getattr(message, name)
        target.SetInParent()
        target.values.extend(command(value, at))

    def check(self, value: Any, at: KeyPath) -> None:
        if any("\0" in word for word in value.values):
            at.refuse("contains a NUL character")

    def format_value(self, value: Any) -> str:
        return shortened(" ".join(value.values)) or '""'

    def _or_none(self, value: Any) -> str:
        return "the image's" if value is None else self.format_value(value)


_PAIRS_SCHEMA: Schema = {
    "anyOf": [
        {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean", "null"]}},
        {"type": "array", "items": {"type": "string"}},
    ]
}


class Pairs(Kind):
    """Reads a mapping or a list of "name=value". `rule` validates the names and `value_rule` the values."""

    schema = _PAIRS_SCHEMA

    def __init__(
        self,
        *,
        rule: Rule | None = None,
        value_rule: Rule | None = None,
        count_max: int = 4096,
        secret: Callable[[str, str], bool] | None = None,
        value_required: bool = False,
    ) -> None:
        super().__init__(rule)
        self._value_rule = value_rule
        self._count_max = count_max
        self._secret = secret
        self._value_required = value_required

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        target = getattr(message, name)
        for key_path, key, text in pairs(value, at):
            if text is None and self._value_required:
                key_path.refuse("has no value")
            else:
                target[key] = text or ""

    def check(self, value: Any, at: KeyPath) -> None:
        if len(value) > self._count_max:
            at.refuse(f"has {len(value)} entries; the limit is {self._count_max}")
            return
        for key in sorted(value):
            if not key:
                at.refuse("has an entry without a name")
            elif (self.rule is not None and (problem := self.rule(key))) or (
                self._value_rule is not None and (problem := self._value_rule(value[key]))
            ):
                at[key].refuse(problem)

    def format_value(self, value: Any) -> str:
        return shortened(", ".join(f"{key}={value[key]}" for key in sorted(value)))

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        """Describes each changed entry, as in `environment LOG: info -> debug`. Hides values that look secret."""
        old_pairs = old or {}
        new_pairs = new or {}
        reasons = []
        for key in sorted({*old_pairs, *new_pairs}):
            before = old_pairs.get(key)
            after = new_pairs.get(key)
            if before == after:
                continue
            is_hidden = self._secret is not None and any(self._secret(key, text or "") for text in (before, after))
            if before is None:
                reasons.append(f"{label} {key} added" + ("" if is_hidden else f": {quoted(after)}"))
            elif after is None:
                reasons.append(f"{label} {key} removed")
            else:
                change = "changed" if is_hidden else f"{quoted(before)} -> {quoted(after)}"
                reasons.append(f"{label} {key}{' ' if is_hidden else ': '}{change}")
        return reasons


class Custom(Kind):
    """Delegates to custom functions, for keys that set several fields or accept several forms."""

    def __init__(
        self,
        fill: Callable[[Any, Any, KeyPath], None],
        check: Callable[[Any, KeyPath], None] | None = None,
        formatter: Callable[[Any], str] | None = None,
        schema: Schema | None = None,
        none: str = "none",
    ) -> None:
        """Stores the functions, and `none`, the text that plans show for an unset field.

        `fill` receives the message that holds the field, or the table's message if the field has no target.
        """
        super().__init__()
        self._fill = fill
        self._check = check
        self._formatter = formatter
        self._unset_text = none
        self.schema = schema if schema is not None else Kind.schema

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        self._fill(value, message, at)

    def check(self, value: Any, at: KeyPath) -> None:
        if self._check is not None:
            self._check(value, at)

    def format_value(self, value: Any) -> str:
        return self._formatter(value) if self._formatter is not None else super().format_value(value)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return super().changes(label, old, new) if self._formatter is not None else [f"{label} changed"]

    def _or_none(self, value: Any) -> str:
        return self._unset_text if value is None else self.format_value(value)


def ignored(reason: str) -> Custom:
    """Returns a kind that accepts a Compose key and warns that it has no effect."""

    def fill(value: Any, message: Any, at: KeyPath) -> None:
        if value:
            at.warn(f"has no effect: {reason}")

    return Custom(fill, schema={})


def yes_or_no(value: Any) -> str:
    return "yes" if value else "no"


def choice_schema(choices: Iterable[str]) -> Schema:
    """Returns a schema that accepts one of the choices, or a string that contains a variable."""
    return {"anyOf": [{"enum": [*choices]}, {"type": "string", "pattern": r"\$"}]}


def text_of(value: Any) -> str:
    """Converts a scalar back to text. Raises ValueError for lists and mappings."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, dict | list):
        raise ValueError("must be one value, not a list or a mapping")
    if isinstance(value, float) and value.is_integer() and abs(value) < 1 << 53:
        return str(int(value))
    return "" if value is None else str(value)


def elements(value: Any, at: KeyPath, *, single: bool = False) -> Iterable[tuple[KeyPath, Any]]:
    """Returns the key path and value of each list element. With `single`, a scalar counts as a list of one."""
    if value is None:
        return []
    if isinstance(value, list):
        return [(at[index], item) for index, item in enumerate(value)]
    if single and not isinstance(value, dict):
        return [(at, value)]
    at.refuse("must be a list")
    return []


def entries(value: Any, at: KeyPath) -> Mapping[str, Any]:
    """Returns the value if it is a mapping. Otherwise returns {}, and reports a problem unless it is null."""
    if isinstance(value, dict):
        return value
    if value is not None:
        at.refuse("must be a mapping of keys to values")
    return {}


def pairs(value: Any, at: KeyPath) -> list[tuple[KeyPath, str, str | None]]:
    """Returns (key path, name, value or None) for each entry of a mapping or a list of "name=value"."""
    is_list = isinstance(value, list)
    result = []
    items = enumerate(value) if is_list else entries(value, at).items()
    for key, item in items:
        try:
            text = text_of(item)
        except ValueError as error:
            at[key].refuse(str(error))
            continue
        name, equals, rest = text.partition("=") if is_list else (str(key), item is not None, text)
        result.append((at[key], name, rest if equals else None))
    return result


def command(value: Any, at: KeyPath) -> list[str]:
    """Returns the words of a command that is given as a string or a list."""
    try:
        if isinstance(value, list):
            return [text_of(word) for word in value]
        return values.split_command(text_of(value))
    except ValueError as error:
        at.refuse(str(error))
        return []


def one_of(names: Iterable[str]) -> str:
    """Joins names as "a, b or c"."""
    *others, last = names
    return f"{', '.join(others)} or {last}" if others else last


def shortened(text: str, characters_max: int = LABEL_CHARACTERS_MAX) -> str:
    one_line = " ".join(text.split())
    return one_line if len(one_line) <= characters_max else one_line[: characters_max - 3] + "..."


def quoted(text: str | None) -> str:
    return shortened(text or "") or '""'


def set_changes(label: str, old: Any, new: Any, shown: Callable[[Any], str]) -> list[str]:
    """Describes the elements removed from and added to a list. `shown` formats one element."""
    old_texts, new_texts = ({shown(item) for item in items or ()} for items in (old, new))
    removed = [f"{label} {item} removed" for item in sorted(old_texts - new_texts)]
    return removed + [f"{label} {item} added" for item in sorted(new_texts - old_texts)]
