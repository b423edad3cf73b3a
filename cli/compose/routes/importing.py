"""Replaces `from_labels` and `from_gateway` by routes, each with the file and line that it came from."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from cli.compose import yaml_tree
from cli.compose.model import Model
from cli.compose.routes.arranging import Keys, Rule, arranged, bounded
from cli.compose.routes.caddy import Caddy
from cli.compose.routes.gateway import gateway_rules
from cli.compose.routes.source import Labels, Refused, Source, node_of
from cli.compose.routes.traefik import Traefik
from cli.compose.tree import Node, Place
from spec import encodings

FILE_BYTES_MAX = 1 << 20
LABELS_MAX = 2_000  # of one service, for proxies
_KEYS = ("from_labels", "from_gateway")


def with_routes(read: Model) -> Model:
    """Raises ComposeRefused with all that has no translation."""
    top = Source(read.tree, (), read.findings)["services"]
    services = {name: top[name] for name in top.node.value}
    asking = {
        name: each["x-fairway"]["http"]
        for name, each in services.items()
        if any(each.node.at("x-fairway", "http", key) for key in _KEYS)
    }
    if not asking:
        return read
    changed = {}
    with contextlib.suppress(Refused):
        implied: dict[str, Keys] = {name: {} for name in asking}
        routes = arranged(bounded(_rules(services, asking, implied, Path(read.folder))))
        changed = {name: _changed(services[name], implied[name], routes.get(name, [])) for name in asking}
    read.findings.raise_any()
    tree = read.tree.with_entries({"services": top.node.with_entries(changed)})
    return replace(read, tree=tree, warnings=read.findings.warnings)


def _changed(service: Source, implied: Keys, routes: list[Node]) -> Node:
    http, extension = service["x-fairway"]["http"], service["x-fairway"].node.without("http")
    if http["routes"] and not http["routes"].node.is_list:
        raise http["routes"].refusal("must be a list")
    keys = implied | http.node.without(*_KEYS).value
    if routes:
        keys["routes"] = [*(http["routes"].node.value or ()), *routes]
    if keys:
        extension = extension.with_entries({"http": node_of(keys, http.node.place)})
    return service.node.with_entries({"x-fairway": extension})


def _rules(
    services: Mapping[str, Source], asking: Mapping[str, Source], implied: Mapping[str, Keys], folder: Path
) -> Iterator[Rule]:
    """The orders of two kinds of input cannot be compared, so a host name has one kind."""
    kinds: dict[str, str] = {}
    for kind, rule in _of_all_kinds(services, asking, implied, folder):
        if kinds.setdefault(rule.host, kind) != kind:
            raise rule.at.refusal(f"is for {rule.host}, which has routes from {kinds[rule.host]} too")
        yield replace(rule, rank=(kind, *rule.rank))


def _of_all_kinds(
    services: Mapping[str, Source], asking: Mapping[str, Source], implied: Mapping[str, Keys], folder: Path
) -> Iterator[tuple[str, Rule]]:
    options = {name: http["from_labels"] for name, http in asking.items()}
    options = {name: each for name, each in options.items() if each.node.is_mapping or each.flag()}
    labels = {name: _labels(each) for name, each in services.items()} if options else {}
    readers = (Traefik(labels), Caddy(labels))
    for name, given in options.items():
        own = given if given.node.is_mapping else given.empty()
        with own.strictly():
            own["tls"].whole()
            own["middlewares"].whole()
            found = [
                (type(each).__name__, rule)
                for each in readers
                for rule in bounded(each.rules(name, own, implied[name]))
            ]
            if not found and not given.findings.refused:
                given.refusal("needs traefik.http.routers or caddy labels on this service")
            yield from found
    for each in readers:
        each.warn_of_the_rest()
    for name, http in asking.items():
        if given := http["from_gateway"]:
            with given.strictly():
                file, tls = (given["file"], given["tls"].whole()) if given.node.is_mapping else (given, None)
                rules = gateway_rules(_documents(file, folder), name, tls)
                if not rules and not given.findings.refused:
                    file.refusal("names a file without an HTTPRoute")
                yield from (("an HTTPRoute", rule) for rule in rules)


def _labels(service: Source) -> Labels:
    found: dict[str, Source] = {}
    for owner in (service, service["deploy"]):
        for key in owner.node.entries("labels"):
            if key.lower().startswith(("traefik.", "caddy")):
                label = owner["labels"][key]
                if found.setdefault(key.lower(), label).text("") != label.text(""):
                    label.refusal("differs from another label of this name")
    if len(found) > LABELS_MAX:
        raise service.refusal(f"has {len(found)} labels for proxies; the limit is {LABELS_MAX}")
    return Labels(found, service)


def _documents(file: Source, folder: Path) -> list[Source]:
    name = file.text()
    if not file.findings.may_read(str(folder / name), file.node.place, file.path):
        raise Refused
    try:
        with (folder / name).open("rb") as opened:
            documents = yaml_tree.documents(encodings.decoded(opened.read(FILE_BYTES_MAX + 1), FILE_BYTES_MAX), name)
    except (encodings.NotText, yaml_tree.YamlRefused) as error:
        place = Place(name, error.line) if isinstance(error, encodings.NotText) else error.place
        file.findings.refuse(place, (), str(error))
        raise Refused from None
    except (OSError, ValueError) as error:
        raise file.refusal(f"{name} cannot be read: {getattr(error, 'strerror', error)}") from None
    found: list[Source] = []
    for root in filter(None, (Source(each.root, (), file.findings) for each in documents)):
        found += root["items"].elements() if root["kind"].text() == "List" else [root]
    return found
