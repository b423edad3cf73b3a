"""Generates the cloud-init file with which a new machine joins a cluster. Pure."""

from __future__ import annotations

import json
import re
import shlex
import textwrap
from collections.abc import Sequence

from connection.failure import EXIT_USAGE, CommandFailed
from proto.rules.join_addresses import LAN, TOKEN_FILE_DEFAULT
from proto.rules.paths import AUTOMATIC

_PACKAGE = re.compile(r"(?P<url>(?P<scheme>https?)://[!\"$-~]+)(?:#sha256=(?P<digest>[0-9a-fA-F]{64}))?")
_DOWNLOAD_PATH = "/var/cache/apt/archives/fairway.deb"


def install_steps(package: str) -> list[str]:
    """Returns shell commands that install the Debian package at `URL[#sha256=DIGEST]`. Raises CommandFailed."""
    match = _PACKAGE.fullmatch(package)
    if match is None or (match["scheme"] == "http" and not match["digest"]):
        raise CommandFailed("--package", "give an https URL, or an http URL that ends with #sha256=DIGEST", EXIT_USAGE)
    protocols = "=https,http" if match["digest"] else "=https"  # also applies to redirects
    return [
        f"curl -fsSL --proto {protocols} --retry 10 --retry-all-errors -o {_DOWNLOAD_PATH} {shlex.quote(match['url'])}",
        *([f"echo '{match['digest']}  {_DOWNLOAD_PATH}' | sha256sum -c"] if match["digest"] else []),
        f"DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -y "
        f"--install-recommends {_DOWNLOAD_PATH}",
    ]


def cloud_config(
    token: str, addresses: Sequence[str], install: Sequence[str], *, voter: bool, expires: str, public: bool = False
) -> str:
    """Returns the text of the cloud-init file.

    If `install` is empty, the machine image must include Fairway. `public` gives the host a public address.
    """
    settings = f'[join]\naddresses = {_toml_array(list(addresses))}\ntoken_file = "{TOKEN_FILE_DEFAULT}"\n'
    if voter and LAN in addresses:  # LAN stands for discovery of voters on the local network
        settings += "announce = true\n"
    if public:
        settings += f'[host]\npublic_address = "{AUTOMATIC}"\n'
    lines = [
        "#cloud-config",
        f"# Joins a Fairway cluster as a {'voter' if voter else 'worker'}. Keep it secret: it holds a token, which is",
        f"# valid until {expires}.{'' if install else ' The image must have Fairway installed.'}",
        *(["package_update: true", "packages: [ca-certificates, curl]"] if install else []),
        "write_files:",
        *_write_files_entry("/etc/fairway/fairwayd.toml", "0644", settings),
        *_write_files_entry(TOKEN_FILE_DEFAULT, "0600", token),
        "runcmd:",
        "  - |",
        textwrap.indent(" &&\n".join([*install, "systemctl enable fairwayd", "systemctl restart fairwayd"]), "    "),
    ]
    return "\n".join(lines) + "\n"


def _write_files_entry(path: str, mode: str, text: str) -> list[str]:
    return [f"  - path: {path}", f'    permissions: "{mode}"', "    content: |", textwrap.indent(text.strip(), " " * 6)]


def _toml_array(texts: list[str]) -> str:
    """Formats a TOML array of strings, using the compatible JSON syntax."""
    return json.dumps(texts, ensure_ascii=False)
