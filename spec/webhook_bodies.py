"""Parses a webhook's custom headers and renders its body template."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from urllib.parse import quote_plus

from spec.templates import TemplateError, render

JSON = "application/json"
TEXT = "text/plain; charset=utf-8"
_HEADER = re.compile(r"([A-Za-z0-9!#$%&'*+.^_`|~-]+):[ \t]*([!-~][ -~]*)")
_RESERVED_HEADERS = (
    "host",
    "content-length",
    "transfer-encoding",
    "connection",
    "accept-encoding",
    "x-fairway-signature",
)
_ESCAPES: Mapping[str, Callable[[str], str]] = {  # keyed by a substring of the content type
    "json": lambda text: json.dumps(text)[1:-1],
    "x-www-form-urlencoded": quote_plus,
    "xml": html.escape,
    "html": html.escape,
}


@dataclass(frozen=True)
class Placeholders:
    """Holds the values for placeholders such as `{{.Title}}`. The defaults are samples for testing a new template."""

    status: str = "firing"
    title: str = 'a "title"'
    text: str = "two\nlines"
    severity: str = "critical"
    cluster: str = "cluster"
    group: str = "group"
    id: str = "id"
    alert: str = "host-down"
    subject: str = "host-1"
    app: str = "app"
    reason: str = "a reason"
    count: int = 1


def headers_in(text: str) -> dict[str, str]:
    """Parses header lines into a dictionary with lower-case names. Raises ValueError, which never quotes a value."""
    headers = {}
    for line in filter(None, map(str.strip, text.split("\n"))):
        if (match := _HEADER.fullmatch(line)) is None:
            raise ValueError("must be 'Name: value' in printable ASCII")
        if (name := match[1].lower()) in _RESERVED_HEADERS or name in headers:
            raise ValueError(f"{match[1]} is {'given twice' if name in headers else 'set by Fairway'}")
        headers[name] = match[2]
    return headers


def content_type(template: str, headers: Mapping[str, str]) -> str:
    return headers.get("content-type") or (JSON if re.match(r'\[\s*"|(\[\s*)?\{\s*("|\}|\{\{)', template) else TEXT)


def render_body(template: str, headers: Mapping[str, str], values: Placeholders) -> str:
    """Renders the template, escaping values to suit the content type. Raises TemplateError."""
    kind = content_type(template, headers).lower()
    escape = next((escape for part, escape in _ESCAPES.items() if part in kind), str)
    return render(template, {f".{name.title()}": value for name, value in asdict(values).items()}, escape)


def template_problem(template: str, headers: Mapping[str, str]) -> str:
    """Returns why the template is invalid, or "". Never quotes its literal text, which may hold a key."""
    try:
        for status in ("firing", "resolved"):
            body = render_body(template, headers, Placeholders(status))
            if "json" in content_type(template, headers).lower():
                json.loads(body)
    except TemplateError as error:
        return str(error)
    except (ValueError, RecursionError):
        return 'does not give valid JSON; put placeholders in quotes, as in {"text": "{{.Text}}"}'
    return ""
