"""The names of exports: SERVICE.APP.REGION, and SERVICE.APP.TENANT.REGION; pure.

Only such a whole name is ever answered, and only to those who may call it: a region may be called like a top-level
domain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from net.firewall.policy import Policies
from net.model import Frontend, Import, Regions
from net.regions import Networks, asks_for, may_call


class RegionNames:
    def __init__(self, regions: Regions | None = None) -> None:
        self.own = regions.name if regions is not None else ""
        self._imports: dict[str, list[Import]] = {}
        for each in regions.imports if regions is not None else ():
            for name in (f"{each.service}.{each.app}.{each.region}", full_name(each)):
                self._imports.setdefault(name.lower(), []).append(each)

    def __bool__(self) -> bool:
        return bool(self._imports)

    def find(self, name: str, source: Frontend, policies: Policies, networks: Networks) -> tuple[Import, bool] | None:
        """What a service finds, and whether it has asked to know it."""
        for each in self._imports.get(name, ()):
            named = each.tenant == source.tenant or name == full_name(each).lower()
            if named and each.vip and any(may_call(policies, networks, source, each, e.number) for e in each.ports):
                return each, asks_for(policies, source, each)
        return None


def full_name(imported: Import) -> str:
    return f"{imported.service}.{imported.app}.{imported.tenant}.{imported.region}"


def exported(services: Iterable[Frontend], name: str) -> Iterator[Frontend]:
    """Those that have this name themselves, not as an alias."""
    return (each for each in services if each.export is not None and each.service.lower() == name)
