"""Recognises and expands Swarm templates, such as `{{.Task.Slot}}`.

The language is a subset of Go's text/template: placeholders, literals, pipes, `if`, comments and the functions below.
Compose files also hold templates for other programs, so a string is expanded only if it names one of Swarm's
placeholders and all of it can be parsed.
"""

from __future__ import annotations

import difflib
import json
import operator
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

CHARACTERS_MAX = 128 << 10  # per expanded template
WORK_CHARACTERS_MAX = 1 << 20  # total length of the function arguments in one container's templates
_TOKEN_CHARACTERS = 16  # the charge against WORK_CHARACTERS_MAX for one token
_SPELLING_CHARACTERS = 512  # the charge for one check for a misspelled placeholder
NESTING_LEVELS_MAX = 16
SPELLINGS_MAX = 4  # names per string that are checked for being misspelled placeholders
LABELS = ".Service.Labels"
PLACEHOLDERS = (
    ".Service.ID",
    ".Service.Name",
    LABELS,
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform",
    ".Node.Platform.Architecture",
    ".Node.Platform.OS",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
)
_MENTION = re.compile(r"(?<![\w)\]])\.(?:Service|Node|Task)(?:\.\w{1,40}){1,2}", re.IGNORECASE)
_TOKEN = re.compile(r'\s*("(?:[^"\\\n]|\\.)*"|`[^`]*`|/\*.*?\*/|(?<=\s)-}}|}}|[()|]|[\w.$]+)', re.DOTALL)
_ESCAPE = re.compile(r'{{\s*["`][^"`{]{0,200}{{')
_VERB = re.compile(r"%(?:(-|0)?([0-9]{1,3})?(?:\.([0-9]{1,3}))?([sdv])|(%))?")

Values = Mapping[str, Any]  # by placeholder
_Expression = Callable[[Values], Any]


class TemplateError(ValueError):
    """Reports a template that cannot be expanded. The message never quotes its literal text."""


@dataclass
class Budget:
    """Bounds the work of the templates that share it, since a short template can read a long label many times."""

    characters: int = WORK_CHARACTERS_MAX

    def spend(self, characters: int) -> None:
        self.characters -= characters
        if self.characters < 0:
            raise TemplateError("the templates take too much work; use fewer or shorter ones")


class _Labels(dict[str, str]):
    @cached_property
    def text(self) -> str:
        return f"map[{' '.join(f'{name}:{self[name]}' for name in sorted(self))}]"


@dataclass(frozen=True)
class Subject:
    """Describes the task for which a template is expanded. The defaults stand in for one that does not exist yet."""

    app: str
    service: str
    labels: Mapping[str, str]  # the service's labels
    image: str = ""
    service_id: str = "0" * 26
    task_id: str = "0" * 26
    slot: str = "1"  # the node id, for a global service
    node_id: str = "0" * 26
    node_name: str = "node-name"
    architecture: str = "x86_64"

    @cached_property
    def values(self) -> Values:
        name = f"{self.app}_{self.service}"
        stack = {"com.docker.stack.namespace": self.app, "com.docker.stack.image": self.image}
        service = (self.service_id, name, _Labels({**stack, **self.labels}))
        node = (self.node_id, self.node_name, f"{{{self.architecture} linux}}", self.architecture, "linux")
        task = (self.task_id, f"{name}.{self.slot}.{self.task_id}", self.slot)
        return dict(zip(PLACEHOLDERS, (*service, *node, *task), strict=True))


def fill(text: str, subject: Subject, budget: Budget | None = None) -> str:
    """Expands a Swarm template, and returns any other text unchanged. Raises TemplateError."""
    budget = budget or Budget()
    if not _mentions_placeholder(text, budget):
        if _ESCAPE.search(text):
            raise TemplateError("it has no placeholder, so its braces need no escaping")
        return text
    return _evaluate(_Parser(text, budget), subject.values)


def render(text: str, values: Values, escape: Callable[[str], str]) -> str:
    """Expands a template with custom placeholders, escaping the result of each expression. Raises TemplateError."""
    return _evaluate(_Parser(text, Budget(), tuple(values), escape), values)


def _evaluate(parser: _Parser, values: Values) -> str:
    try:
        return str(parser.parse()(values))
    except (TypeError, AttributeError) as error:
        raise TemplateError("a function has the wrong number or kind of arguments") from error


def placeholders_in(text: str) -> frozenset[str]:
    """Returns the placeholders that a template uses, or none if the text cannot be parsed as a Swarm template."""
    if not _mentions_placeholder(text, Budget()):
        return frozenset()
    parser = _Parser(text, Budget())
    try:
        parser.parse()
    except TemplateError:
        return frozenset()
    return frozenset(name for name in PLACEHOLDERS if any(lexeme.startswith(name) for lexeme in parser.tokens))


def _mentions_placeholder(text: str, budget: Budget) -> bool:
    """Returns whether the text names a Swarm placeholder, even a misspelled one."""
    if "{{" not in text:
        return False
    names = list(dict.fromkeys(_MENTION.findall(text, text.index("{{"))))
    if any(name.startswith(PLACEHOLDERS) for name in names):
        return True
    for name in names[:SPELLINGS_MAX]:
        budget.spend(_SPELLING_CHARACTERS)
        if difflib.get_close_matches(name, PLACEHOLDERS, 1, 0.85):
            return True
    return False


class _Parser:
    """Compiles a template into a function of the placeholder values. Raises TemplateError."""

    def __init__(
        self,
        text: str,
        budget: Budget,
        placeholders: Collection[str] = PLACEHOLDERS,
        escape: Callable[[str], str] = str,
    ) -> None:
        self._budget = budget
        self._placeholders = placeholders
        self._escape = escape
        self.tokens: list[str] = []  # all tokens read so far
        self._pieces = self._split(text)

    def parse(self) -> _Expression:
        body, ending = self._block(0)
        if ending:
            raise TemplateError(f"{ending[0]} has no if")
        return body

    def _split(self, text: str) -> Iterator[str | list[str]]:
        """Yields literal text as strings, and the content of each pair of braces as a list of tokens."""
        position = 0
        trims = False
        while True:
            start = text.find("{{", position)
            literal = text[position:] if start < 0 else text[position:start]
            literal = literal.lstrip() if trims else literal
            if start < 0:
                yield literal
                return
            trims = text[start + 2 : start + 3] == "-" and text[start + 3 : start + 4].isspace()
            yield literal.rstrip() if trims else literal
            position = start + 2 + trims
            tokens = list[str]()
            while not tokens or tokens[-1] not in ("}}", "-}}"):
                if (match := _TOKEN.match(text, position)) is None:
                    raise TemplateError("a pair of braces is not closed, or holds a sign that Fairway does not know")
                self._budget.spend(_TOKEN_CHARACTERS)
                tokens.append(match[1])
                position = match.end()
            trims = tokens.pop() == "-}}"
            self.tokens += tokens
            if not (len(tokens) == 1 and tokens[0].startswith("/*")):
                yield tokens

    def _block(self, level: int) -> tuple[_Expression, list[str]]:
        """Parses up to an `else`, an `end` or the end of the text. Returns the expression and the closing tokens."""
        parts: list[_Expression] = []
        ending: list[str] = []
        for piece in self._pieces:
            if isinstance(piece, str):
                parts.append(_constant(piece))
            elif piece[:1] in (["else"], ["end"]):
                ending = piece
                break
            elif piece[:1] == ["if"]:
                parts.append(self._conditional(piece[1:], level + 1))
            else:
                text = _call(_text, [_pipeline(piece, level, self._placeholders, self._budget)], self._budget)
                parts.append(_call(self._escape, [text], self._budget))
        return lambda values: _join(_text(part(values)) for part in parts), ending

    def _conditional(self, tokens: list[str], level: int) -> _Expression:
        condition = _pipeline(tokens, level, self._placeholders, self._budget)
        then, ending = self._block(level)
        otherwise = _constant("")
        if ending[:2] == ["else", "if"]:
            otherwise = self._conditional(ending[2:], level + 1)
            ending = ["end"]
        elif ending == ["else"]:
            otherwise, ending = self._block(level)
        if ending != ["end"]:
            raise TemplateError("if has no end")
        return lambda values: (then if condition(values) else otherwise)(values)


def _pipeline(tokens: list[str], level: int, placeholders: Collection[str], budget: Budget) -> _Expression:
    """Compiles a pipeline, in which `a | f b` means `f b (a)`."""
    piped: list[_Expression] = []
    stages: list[list[list[str]]] = [[]]  # each is a list of operands, each of which is a list of tokens
    depth = 0
    for lexeme in tokens:
        if depth:
            stages[-1][-1].append(lexeme)
        elif lexeme == "|":
            stages.append([])
        else:
            stages[-1].append([lexeme])
        depth += (lexeme == "(") - (lexeme == ")")
    level += len(stages)
    if level > NESTING_LEVELS_MAX:
        raise TemplateError(f"it is nested more than {NESTING_LEVELS_MAX} levels deep")
    if depth or not all(stages):
        raise TemplateError("an expression is incomplete")
    for first, *others in stages:
        if first[0] in _FUNCTIONS:
            arguments = [*(_operand(argument, level, placeholders, budget) for argument in others), *piped]
            piped = [_call(_FUNCTIONS[first[0]], arguments, budget)]
            continue
        operand = _operand(first, level, placeholders, budget)
        if others or piped:
            raise TemplateError("only functions take arguments")
        piped = [operand]
    return piped[0]


def _operand(tokens: list[str], level: int, placeholders: Collection[str], budget: Budget) -> _Expression:
    lexeme = tokens[0]
    if lexeme == "(":
        return _pipeline(tokens[1:-1], level, placeholders, budget)
    if lexeme in placeholders:
        return operator.itemgetter(lexeme)
    if LABELS in placeholders and lexeme.startswith(f"{LABELS}."):
        return lambda values: _label(values[LABELS], lexeme.removeprefix(f"{LABELS}."))
    if lexeme.startswith("`"):
        return _constant(lexeme[1:-1])
    if lexeme.startswith('"') or lexeme in ("true", "false") or re.fullmatch(r"[0-9]{1,9}", lexeme):
        try:
            return _constant(json.loads(lexeme))
        except ValueError as error:
            raise TemplateError("a literal has a form that Fairway does not know") from error
    placeholder = "a placeholder of Swarm" if placeholders is PLACEHOLDERS else f"one of {', '.join(placeholders)}"
    raise TemplateError(f"{lexeme[:60]} is not {placeholder if lexeme[0] == '.' else 'a function that Fairway knows'}")


def _constant(value: object) -> _Expression:
    return lambda _: value


def _call(function: Callable[..., Any], arguments: list[_Expression], budget: Budget) -> _Expression:
    def counted(value: object) -> object:
        budget.spend(len(value) if isinstance(value, str) else 1)
        return value

    return lambda values: function(*(counted(argument(values)) for argument in arguments))


def _label(labels: Mapping[str, str], name: str) -> str:
    if name not in labels:
        raise TemplateError(f"the service has no label {name} in deploy.labels")
    return labels[name]


def _text(value: object) -> str:
    """Formats a value as Go prints it."""
    if isinstance(value, _Labels):
        return value.text
    return str(value).lower() if isinstance(value, bool) else str(value)


def _join(texts: Iterable[str], separator: str = "") -> str:
    pieces = []
    length = 0
    for text in texts:
        length += len(text) + len(separator)
        if length > CHARACTERS_MAX:
            raise TemplateError(f"the result is longer than {CHARACTERS_MAX >> 10} KiB")
        pieces.append(text)
    return separator.join(pieces)


def _printf(format_string: str, *arguments: object) -> str:
    remaining_arguments = list(reversed(arguments))

    def pieces() -> Iterator[str]:
        position = 0
        for verb in _VERB.finditer(format_string):
            flag, width, precision, letter, percent = verb.groups()
            yield format_string[position : verb.start()]
            position = verb.end()
            if percent:
                yield "%"
            elif not letter or not remaining_arguments:
                raise TemplateError("printf takes %s, %d and %v, and one argument for each")
            else:
                text = _text(remaining_arguments.pop())[: int(precision) if precision else None]
                yield text.ljust(int(width or 0)) if flag == "-" else text.rjust(int(width or 0), flag or " ")
        yield format_string[position:]

    return _join(pieces())


def _slice(text: str, start: int = 0, end: int | None = None) -> str:
    return text[start:end]


_FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "and": lambda first, *more: next((value for value in (first, *more) if not value), (first, *more)[-1]),
    "or": lambda first, *more: next((value for value in (first, *more) if value), (first, *more)[-1]),
    "not": operator.not_,
    "eq": lambda first, other, *more: _text(first) in map(_text, (other, *more)),
    "ne": lambda first, other: _text(first) != _text(other),
    "index": lambda labels, name: labels.get(name, ""),
    "join": lambda between, *texts: _join(texts, between),
    "len": len,
    "print": lambda *values: _join(map(_text, values)),
    "printf": _printf,
    "slice": _slice,
}
