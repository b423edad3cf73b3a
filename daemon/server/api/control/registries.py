"""Implements the control API's methods for registries.

Passwords are encrypted (sealed) on arrival and never returned.
"""

from __future__ import annotations

from daemon.access.call import Call
from daemon.access.images import importer_of
from daemon.node.identity.registry_sealing import sealed_password
from daemon.state.draft import Draft
from daemon.workloads.images import registries
from daemon.workloads.images.pulls import ImagePulls
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.schema import without_secrets


class ControlRegistries:
    """Runs on the leader, which is also the host that contacts registries."""

    def __init__(self, pulls: ImagePulls) -> None:
        self._pulls = pulls

    async def update_registry(self, request: control.UpdateRegistryRequest, call: Call) -> control.UpdateRegistryReply:
        name = registries.checked_name(request.registry)
        sealed = sealed_password(call.identity, name, request.login.password) if request.HasField("login") else b""

        def plan(draft: Draft) -> objects.Registry:
            return registries.plan_update(draft, call.tenant, request, sealed)

        if sealed or request.credential_helper:
            candidate = await call.dry_run(plan)  # an invalid request is refused before its helper runs as root
            candidate.sealed_password = sealed
            await self._pulls.check(importer_of(call.access), candidate)
        registry = await call.commit(plan)
        return control.UpdateRegistryReply(registry=registry)

    async def list_registries(self, _request: control.ListRegistriesRequest, call: Call) -> control.ListRegistriesReply:
        store = await call.current_store()
        stored = sorted(store.table(objects.Registry), key=lambda registry: registry.meta.name)
        return control.ListRegistriesReply(registries=[without_secrets(registry) for registry in stored])

    async def remove_registry(self, request: control.RemoveRegistryRequest, call: Call) -> control.RemoveRegistryReply:
        await call.commit(lambda draft: registries.plan_removal(draft, call.tenant, request.registry))
        return control.RemoveRegistryReply()
