"""Resolves `external: true` and `name` of an app's networks and volumes, and checks for name clashes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from daemon.node.errors import Kind, Refused
from daemon.state.services import Part, external_name
from daemon.state.tasks import named_volumes
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import caller_view
from spec.formatting import names_text
from spec.volumes.trash import is_named

NAMES_SHOWN_MAX = 10
AnyPart = TypeVar("AnyPart", objects.Network, objects.Volume)


def names_external(app: control.AppSpec) -> bool:
    return any(network.external for network in app.networks.values()) or any(
        volume.external for volume in app.volumes.values()
    )


def resolve_external(store: Store, tenant: str, app: control.AppSpec) -> None:
    """Writes the ids of external networks and volumes into the services' specs, in place.

    Raises Refused: NOT_FOUND if no app has one of that name, CONFLICT if two do, NOT_POSSIBLE while a volume is
    being removed.
    """
    services = app.services.values()
    networks = store.table(objects.Network)
    volumes = store.table(objects.Volume).where(is_named)
    asked_networks = {
        name: app.networks[name].shared_name or name
        for name in sorted({name for spec in services for name in spec.networks})
        if name in app.networks and app.networks[name].external
    }
    asked_volumes = {
        name: app.volumes[name].shared_name or name
        for name in sorted({name for spec in services for name in named_volumes(spec)})
        if name in app.volumes and app.volumes[name].external
    }
    _check_exist(store, tenant, ("network", objects.Network, asked_networks), ("volume", objects.Volume, asked_volumes))
    found = {name: _find_part(networks, tenant, "network", name, wanted) for name, wanted in asked_networks.items()}
    held = {name: _find_part(volumes, tenant, "volume", name, wanted) for name, wanted in asked_volumes.items()}
    for name, volume in held.items():
        if volume.removing:
            why = f"volume {external_name(volume)} ({name} in the file) is being removed with app {volume.app}"
            raise Refused(f"{why}; deploy again when another is there", Kind.NOT_POSSIBLE)
    for spec in services:
        _settle_service(spec, found, held)


def _settle_service(
    spec: objects.ServiceSpec, networks: dict[str, objects.Network], volumes: dict[str, objects.Volume]
) -> None:
    for network in spec.networks:
        if network in networks:
            spec.external_networks[network] = networks[network].meta.id
    for volume in named_volumes(spec):
        if volume in volumes:
            spec.external_volumes[volume] = volumes[volume].meta.id


def _check_exist(store: Store, tenant: str, *kinds: tuple[str, type[Part], Mapping[str, str]]) -> None:
    """Raises Refused, listing the missing networks and volumes and the commands that create them."""
    problems = []
    commands = []
    for what, kind, asked in kinds:
        present, known = (_external_names(view.table(kind), tenant) for view in (store, caller_view(store)))
        missing = {name: wanted for name, wanted in asked.items() if wanted not in present}
        if not missing:
            continue
        more = f" and {len(known) - NAMES_SHOWN_MAX} more" if len(known) > NAMES_SHOWN_MAX else ""
        there = f"there are {', '.join(known[:NAMES_SHOWN_MAX])}{more}" if known else f"there is no {what} yet"
        keys = ", ".join(f"{what}s.{name}" for name in missing)
        (first, *others) = missing.values()
        complaint = "are external, and no app has them" if others else f"is external, and no app has a {what} {first!r}"
        problems.append(f"{keys} {complaint} ({there})")
        commands.append(f"  fairway {what} create {' '.join(dict.fromkeys(missing.values()))}")
    if problems:
        raise Refused(
            "\n".join([*problems, "to create it outside any app, and deploy again:", *commands])
            + "\nIf another app defines it, deploy that app first; its name is APP_NAME unless that app's file says "
            "another",
            Kind.NOT_FOUND,
        )


def _external_names(parts: Iterable[Any], tenant: str) -> list[str]:
    return sorted(external_name(part) for part in parts if part.meta.tenant == tenant)


def _find_part(parts: Iterable[AnyPart], tenant: str, what: str, name: str, wanted: str) -> AnyPart:
    """Returns the network or volume of this name. Raises Refused if there are several."""
    matching = [part for part in parts if part.meta.tenant == tenant and external_name(part) == wanted]
    if len(matching) > 1:
        owners = names_text(sorted(part.app for part in matching), "apps")
        raise Refused(
            f"{what}s.{name}: {owners} have a {what} {wanted!r} each; give one of them a `name` of its own",
            Kind.CONFLICT,
        )
    return matching[0]


def check_shared_name(parts: Iterable[Part], tenant: str, app: str, name: str, wanted: str) -> None:
    """Raises Refused (CONFLICT) if another network or volume of the tenant already has this name."""
    if not wanted:
        return
    for part in parts:
        if part.meta.tenant == tenant and external_name(part) == wanted and (part.app, part.meta.name) != (app, name):
            raise Refused(
                f"{name} cannot be named {wanted!r}: that is {part.meta.name} of app {part.app}; to use that one, say "
                "`external: true`, and for one of its own, change or remove `name`",
                Kind.CONFLICT,
            )
