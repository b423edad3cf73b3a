"""Renders the sign-in pages, which need no JavaScript."""

from __future__ import annotations

import re
from collections.abc import Sequence
from html import escape
from urllib.parse import quote, urlsplit

from web.files import HTML
from web.request import Headers, Request

SIGN_IN = "/auth/signin"
STYLE_PATH = "/auth/style.css"
NEXT_CHARACTERS_MAX = 4096
STYLE = b"""
:root { color-scheme: light dark; --page: #f5f6f8; --card: #fff; --text: #1b2028; --soft: #555e6b; --line: #d3d8df;
  --accent: #0f6b4f; --on-accent: #fff; --bad: #b3261e }
@media (prefers-color-scheme: dark) { :root { --page: #0f1216; --card: #181c22; --text: #e7eaee; --soft: #a1aab6;
  --line: #39414c; --accent: #4cc79c; --on-accent: #08130f; --bad: #ff9a91 } }
* { box-sizing: border-box }
body { margin: 0; min-height: 100vh; display: grid; place-items: center; padding: 1rem; background: var(--page);
  color: var(--text); font: 1rem/1.5 system-ui, sans-serif }
main { width: min(100%, 26rem); padding: 2rem; border: 1px solid var(--line); border-radius: .75rem;
  background: var(--card); overflow-wrap: anywhere }
h1 { margin: 0 0 1.25rem; font-size: 1.35rem }
p { color: var(--soft) }
form + form { margin-top: 1rem }
label { display: block; font-weight: 600 }
input, button, .button { display: block; width: 100%; margin-top: .5rem; padding: .6rem .75rem; font: inherit;
  border: 1px solid var(--line); border-radius: .4rem; background: var(--page); color: inherit }
button, .button { border: 0; background: var(--accent); color: var(--on-accent); font-weight: 600; cursor: pointer;
  text-align: center; text-decoration: none }
a { color: var(--accent) }
code { font: .9em ui-monospace, monospace }
.code { color: var(--text); font: 600 1.75rem ui-monospace, monospace; letter-spacing: .08em; text-align: center }
[role=alert] { color: var(--bad) }
"""


def next_path(text: str) -> str:
    """Returns the path to open after signing in, which is always a page of this site."""
    path = quote(text.partition("#")[0], safe="/?&=%:@+,;*", errors="replace")
    is_own_page = re.match(r"/(?!/|auth/)", path) and len(path) <= NEXT_CHARACTERS_MAX
    return path if is_own_page else "/"


async def show(
    request: Request, body: str, problem: str = "", status: int = 200, headers: Headers | None = None
) -> None:
    """Responds with a sign-in page. `body` is HTML, and `problem` is plain text."""
    alert = f'<p role="alert">{escape(problem[:1].upper() + problem[1:])}</p>' if problem else ""
    page = (
        '<!doctype html><html lang="en"><meta charset="utf-8"><title>Sign in to Fairway</title>'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<link rel="stylesheet" href="{STYLE_PATH}"><main><h1>Sign in to Fairway</h1>{alert}{body}</main></html>'
    )
    await request.respond(status, {"content-type": HTML, **(headers or {})}, page.encode(errors="replace"))


def link_needed() -> str:
    """Returns the HTML that tells the user how to get a one-time link."""
    return "<p>Press Enter in the terminal where <code>fairway ui</code> runs, and open the link that it prints.</p>"


def choices(providers: Sequence[str], destination: str) -> str:
    """Returns the HTML forms for signing in with each provider or with a token."""

    def form(fields: str, label: str) -> str:
        return (
            f'<form method="post" action="{SIGN_IN}"><input type="hidden" name="next" value="{escape(destination)}">'
            f"{fields}<button>{escape(label)}</button></form>"
        )

    logins = (
        form(f'<input type="hidden" name="provider" value="{escape(provider)}">', f"Sign in with {provider}")
        for provider in providers
    )
    field = (
        '<label for="token">Token</label><input id="token" name="token" type="password" required '
        'autocomplete="current-password" placeholder="fairway-token-...">'
    )
    hint = "<p>An admin creates a token with <code>fairway auth token create</code>.</p>"
    return "".join([*logins, form(field, "Sign in with a token"), hint])


def confirmation(url: str, code: str) -> str:
    """Returns the HTML that shows the provider's `url` and `code` for a login."""
    button = ""
    if urlsplit(url).scheme in ("http", "https"):
        button = f'<a class="button" href="{escape(url)}" target="_blank" rel="noreferrer">Open your provider</a>'
    return (
        f'<p>Confirm this code at your provider, then return to this tab.</p><p class="code">{escape(code)}</p>'
        f'{button}<p><a href="{SIGN_IN}">Cancel</a></p>'
    )
