"""Decides which app owns each Docker network and volume, and what it is called in each app's Compose file."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from cli.migration.app import App, JsonObject, name_of

NAMESPACES = ("com.docker.stack.namespace", "com.docker.compose.project")


@dataclass
class ResourceOwners:
    """Tracks either networks or volumes. `users` maps each Docker name to the apps that use it."""

    users: dict[str, set[str]] = field(default_factory=dict)
    labels: dict[str, Mapping[str, str]] = field(default_factory=dict)

    def used(self, name: str, app: str, labels: Mapping[str, str] | None = None) -> None:
        """Records that `app` uses the resource."""
        self.users.setdefault(name, set()).add(app)
        self.labels.setdefault(name, labels or {})

    def owner(self, name: str) -> str:
        """Returns the app that defines the resource: the one that created it, or else its first user by name."""
        creator = next((self.labels[name][key] for key in NAMESPACES if key in self.labels.get(name, {})), "")
        users = self.users.get(name, set())
        if creator and name_of(creator) in users:
            return name_of(creator)
        return next((user for user in sorted(users) if name.startswith(f"{user}_")), min(users, default=""))

    def key(self, name: str, app: str) -> str:
        """Returns the resource's key in the app's Compose file."""
        owner = self.owner(name)
        return name_of(name.removeprefix(f"{owner}_")) if owner == app else name_of(name)

    def define(self, app: App, name: str, section: dict[str, JsonObject], definition: JsonObject) -> str:
        """Adds the resource to `section`, as external if another app owns it, and returns its key."""
        key = self.key(name, app.name)
        owner = self.owner(name)
        if owner != app.name:
            section[key] = {"external": True, "name": name}
            app.needs.add(owner)
        else:
            shared = len(self.users.get(name, ())) > 1 and name != f"{owner}_{key}"
            section[key] = {**({"name": name} if shared else {}), **definition}
        return key


def without_namespaces(labels: Mapping[str, str] | None, prefixes: Iterable[str]) -> dict[str, str]:
    """Returns the user's own labels, dropping those that start with one of `prefixes`."""
    return {name: value for name, value in (labels or {}).items() if not name.startswith(tuple(prefixes))}
