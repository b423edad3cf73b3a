"""The control API's methods about registries. A password is sealed before anything else is done with it, never told."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.identity.registry_sealing import opened_password, sealed_password
from daemon.pulling import registry_plan
from daemon.pulling.pulls import ImagePulls
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.schema import without_secrets


class ControlRegistries:
    """Runs on the leader, which is also what speaks with registries."""

    def __init__(self, pulls: ImagePulls) -> None:
        self._pulls = pulls

    async def update_registry(self, request: control.UpdateRegistryRequest, call: Call) -> control.UpdateRegistryReply:
        identity = call.identity
        name = registry_plan.checked_name(request.registry)
        sealed = sealed_password(identity, name, request.login.password) if request.HasField("login") else b""
        if sealed or request.credential_helper:
            known = registry_plan.find_registry(await call.current_store(), name)
            tried = registry_plan.updated(known, request, sealed)
            await self._pulls.check(registry_plan.endpoint(name, tried, lambda one: opened_password(identity, one)))
        registry, _ = await call.commit(
            lambda store, _now, new_id: registry_plan.plan_update(store, request, sealed, new_id)
        )
        return control.UpdateRegistryReply(registry=registry)

    async def list_registries(self, _request: control.ListRegistriesRequest, call: Call) -> control.ListRegistriesReply:
        store = await call.current_store()
        found = sorted(store.table(objects.Registry), key=lambda registry: registry.meta.name)
        return control.ListRegistriesReply(registries=[without_secrets(registry) for registry in found])

    async def remove_registry(self, request: control.RemoveRegistryRequest, call: Call) -> control.RemoveRegistryReply:
        await call.commit(lambda store, _now, _id: registry_plan.plan_removal(store, request.registry))
        return control.RemoveRegistryReply()
