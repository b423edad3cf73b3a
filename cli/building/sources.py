"""Computes a fingerprint of what an image is built from, which is the same in every checkout of those sources."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import posixpath
import re
import stat
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cli.building.options import is_remote, needed_services

FILES_MAX = 500_000
BYTES_MAX = 8 << 30
TEXT_BYTES_MAX = 1 << 20  # the most that is read of a Dockerfile or an ignore file
_OPTIONS = ("target", "labels", "platforms")  # apart from args, no other option changes the image's content
_COPY = re.compile(r"^[ \t]*(?:COPY|ADD)[ \t]+(.*)$", re.IGNORECASE | re.MULTILINE)
_READS_ANYTHING = re.compile(r"--mount|^\s*#\s*escape\s*=|^\s*ONBUILD\b", re.IGNORECASE | re.MULTILINE)
_WILDCARD = re.compile(r"\*\*/|\*\*|\*|\?|\[[^]]+\]|\\.|.", re.DOTALL)
_WILDCARD_REGEXES = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


class _SourcesUnavailable(Exception):
    """Signals that some sources are missing, or that there are too many to read on every deploy."""


def fingerprint(
    sections: Mapping[str, Mapping[str, Any]], service: str, check: Callable[[Path], None], excluded: Collection[Path]
) -> str:
    """Returns the fingerprint of a service's sources, or "" if they are unavailable.

    `check` raises OSError for a path that may not be read. `excluded` lists the Compose files, since changes outside
    their `build` sections need no rebuild.
    """
    try:
        return _Sources(sections, check, {Path(os.path.realpath(path)) for path in excluded}).of(service, ())
    except (_SourcesUnavailable, OSError, re.error):
        return ""


def options_fingerprint(section: Mapping[str, Any]) -> str:
    """Hashes `args` and `target`, the options that usually differ between environments."""
    return _digest([_arguments(section), section.get("target")])


def dockerfile_of(section: Mapping[str, Any], check: Callable[[Path], None]) -> str | None:
    """Returns the Dockerfile's text, or None if it is unavailable. `check` is as for `fingerprint`."""
    context = str(section.get("context", "."))
    if section.get("dockerfile_inline"):
        return str(section["dockerfile_inline"])
    with contextlib.suppress(OSError):
        if not is_remote(context) and (file := _find_dockerfile(Path(context), section)):
            check(file)
            return _read_text(file)
    return None


def joined_lines(dockerfile: str) -> str:
    """Returns each instruction on one line, without comments."""
    return re.sub(r"\\[ \t]*\n", " ", re.sub(r"(?m)^[ \t]*#.*\n", "", dockerfile))


def _find_dockerfile(context: Path, section: Mapping[str, Any]) -> Path | None:
    names = [section["dockerfile"]] if section.get("dockerfile") else ["Dockerfile", "Containerfile"]
    return next((context / name for name in names if (context / name).is_file()), None)


def _read_text(path: Path) -> str:
    with path.open("rb") as file:
        return file.read(TEXT_BYTES_MAX).decode("utf-8-sig", "replace").replace("\r\n", "\n")


def _arguments(section: Mapping[str, Any]) -> dict[str, Any]:
    arguments = section.get("args") or {}
    return {name: os.environ.get(name) if value is None else value for name, value in arguments.items()}


def _digest(parts: Sequence[Any]) -> str:
    return hashlib.sha256(json.dumps(parts, sort_keys=True, default=str).encode()).hexdigest()


class _Sources:
    def __init__(
        self, sections: Mapping[str, Mapping[str, Any]], check: Callable[[Path], None], excluded: Collection[Path]
    ) -> None:
        self._sections = sections
        self._check = check
        self._excluded = excluded
        self._file_count = 0
        self._byte_count = 0

    def of(self, service: str, ancestors: Sequence[str]) -> str:
        """Returns the service's fingerprint. `ancestors` are the services that depend on it, to break cycles."""
        section = self._sections[service]
        context = str(section.get("context", "."))
        parts: list[Any] = [_arguments(section), *map(section.get, _OPTIONS)]
        if is_remote(context):
            parts += [context, section.get("dockerfile"), section.get("dockerfile_inline")]
        else:
            parts += self._context_parts(Path(os.path.realpath(context)), section)
        for name, location in sorted((section.get("additional_contexts") or {}).items()):
            folder = Path(os.path.realpath(location)) if Path(location).is_absolute() else None
            parts += [name, self._hash_tree(folder, _IgnoreRules(""), None) if folder else location]
        parts += [
            self.of(dependency, (*ancestors, service))
            for dependency in needed_services(section)
            if dependency in self._sections.keys() - {*ancestors, service}
        ]
        return _digest(parts)

    def _context_parts(self, context: Path, section: Mapping[str, Any]) -> list[str]:
        file = _find_dockerfile(context, section)
        if file is None and not section.get("dockerfile_inline"):
            raise _SourcesUnavailable
        dockerfile = str(section.get("dockerfile_inline") or self._text(file))
        ignore_files = [
            *([Path(f"{file}.dockerignore")] if file else []),
            context / ".dockerignore",
            context / ".containerignore",
        ]
        ignore_rules = _IgnoreRules(self._text(next((path for path in ignore_files if path.is_file()), None)))
        return [dockerfile, self._hash_tree(context, ignore_rules, copied_paths(dockerfile))]

    def _text(self, path: Path | None) -> str:
        if path is None:
            return ""
        self._check(path)
        return _read_text(path)

    def _hash_tree(self, root: Path, ignore_rules: _IgnoreRules, copy_sources: Collection[str] | None) -> str:
        self._check(root)
        if not all(os.path.lexists(root / path) for path in copy_sources or ()):
            raise _SourcesUnavailable  # for example, the output of an earlier CI job is missing
        if any(os.path.realpath(root / path) != str(root / path) for path in copy_sources or ()):
            copy_sources = None  # a symlink points elsewhere in the context
        digest = hashlib.sha256()
        for name, entry in self._walk(root, "", ignore_rules, copy_sources):
            info = entry.stat(follow_symlinks=False)
            self._file_count = self._file_count + 1
            self._byte_count = self._byte_count + info.st_size
            if self._file_count > FILES_MAX or self._byte_count > BYTES_MAX:
                raise _SourcesUnavailable
            if stat.S_ISREG(info.st_mode):
                with Path(entry.path).open("rb") as file:
                    content = f"{bool(info.st_mode & stat.S_IXUSR)} {hashlib.file_digest(file, 'sha256').hexdigest()}"
            else:
                content = str(Path(entry.path).readlink()) if stat.S_ISLNK(info.st_mode) else ""
            digest.update(json.dumps([name, content]).encode())
        return digest.hexdigest()

    def _walk(
        self, root: Path, subfolder: str, ignore_rules: _IgnoreRules, copy_sources: Collection[str] | None
    ) -> Iterator[tuple[str, os.DirEntry[str]]]:
        """Yields the files that the build may read. Folders are omitted because Git does not keep empty ones."""
        with os.scandir(root / subfolder) as listing:
            entries = sorted(listing, key=lambda entry: entry.name)
        for entry in entries:
            name = posixpath.join(subfolder, entry.name)
            related_paths = (
                path for path in copy_sources or () if f"{name}/".startswith(f"{path}/") or path.startswith(f"{name}/")
            )
            if (
                entry.name == ".git"
                or Path(entry.path) in self._excluded
                or not (copy_sources is None or any(related_paths))
            ):
                continue
            if entry.is_dir(follow_symlinks=False):
                if ignore_rules.has_exceptions or name not in ignore_rules:
                    yield from self._walk(root, name, ignore_rules, copy_sources)
            elif name not in ignore_rules:
                yield name, entry


def copied_paths(dockerfile: str) -> set[str] | None:
    """Returns the paths that a Dockerfile reads from its context, or None if it may read any."""
    if _READS_ANYTHING.search(dockerfile):
        return None
    paths = set()
    for arguments in _COPY.findall(joined_lines(dockerfile)):
        words = arguments.split()
        if any(word.startswith("--from=") for word in words):
            continue
        for source in [word for word in words if not word.startswith("--")][:-1]:
            path = posixpath.normpath(f"/{source}").lstrip("/")
            if not path or re.search(r"""[$*?\["'<\\]""", source):
                return None
            if not is_remote(source):
                paths.add(path)
    return paths


class _IgnoreRules:
    """Contains the paths that a .dockerignore file leaves out (https://docs.docker.com/build/concepts/context/)."""

    def __init__(self, text: str) -> None:
        lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]
        self._rules = [(line.startswith("!"), _pattern(line.removeprefix("!").strip())) for line in reversed(lines)]
        self.has_exceptions = any(is_exception for is_exception, _ in self._rules)

    def __contains__(self, name: str) -> bool:
        return next((not is_exception for is_exception, rule in self._rules if rule.fullmatch(name)), False)


def _pattern(line: str) -> re.Pattern[str]:
    """Compiles a .dockerignore rule. A rule that matches a folder also matches its contents."""

    def to_regex(token: str) -> str:
        return _WILDCARD_REGEXES.get(token) or (
            token if token.startswith("[") and len(token) > 1 else re.escape(token[-1])
        )

    tokens = _WILDCARD.findall(posixpath.normpath(line).lstrip("/"))
    return re.compile("".join(map(to_regex, tokens)) + "(?:/.*)?", re.DOTALL)
