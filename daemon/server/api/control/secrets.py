"""Implements the control API's methods for secrets and configs. Secrets are encrypted on arrival."""

from __future__ import annotations

import secrets

from daemon.access.call import Call
from daemon.network.ingress.validation import validate_version, validation_lock
from daemon.node.identity.file_sealing import prepare_file
from daemon.node.identity.identity import Identity
from daemon.workloads.commands.secrets import check_file, list_files, plan_create_file, plan_remove_file
from proto import control_pb2 as control
from proto import objects_pb2 as objects

GENERATED_BYTES = 16  # as 32 hexadecimal digits, which need no quoting in URLs, SQL or shells


def prepared_files(app: control.AppSpec, identity: Identity) -> list[objects.TaskFile]:
    """Returns the secrets and configs that an app defines, checked and ready to store. Raises Refused."""
    files = []
    for file in app.files:
        content = secrets.token_hex(GENERATED_BYTES).encode() if file.generate else file.content
        check_file(file.kind, file.name, content)
        files.append(_prepare_file(identity, file.kind, app.tenant, file.name, content))
        files[-1].generated = file.generate
        files[-1].meta.labels.update(file.labels)
    return files


class ControlFiles:
    """Runs on the leader."""

    async def create_file(self, request: control.CreateFileRequest, call: Call) -> control.CreateFileReply:
        call, name = _parse_name(call, request.name)
        check_file(request.kind, name, request.content)
        file = _prepare_file(call.identity, request.kind, call.tenant, name, request.content)
        file.meta.labels.update(request.labels)
        async with validation_lock(call.store, call.tenant):
            warnings = await validate_version(call, file, request.content)
            reply = await call.commit(lambda draft: plan_create_file(draft, file, request))
        reply.warnings.extend(warnings)
        return reply

    async def list_files(self, request: control.ListFilesRequest, call: Call) -> control.ListFilesReply:
        call, name = _parse_name(call, request.name)
        store = await call.current_store()
        return control.ListFilesReply(files=list_files(store, call.tenant, request.kind, name))

    async def remove_file(self, request: control.RemoveFileRequest, call: Call) -> control.RemoveFileReply:
        call, name = _parse_name(call, request.name)
        file = await call.commit(lambda draft: plan_remove_file(draft, call.tenant, request.kind, name))
        return control.RemoveFileReply(file=file)


def _prepare_file(
    identity: Identity, kind: objects.FileKind.ValueType, tenant: str, name: str, content: bytes
) -> objects.TaskFile:
    return prepare_file(kind, tenant, name, content, identity.cluster_id, identity.cluster_key)


def _parse_name(call: Call, text: str) -> tuple[Call, str]:
    """Parses NAME or TENANT/NAME, and returns the call scoped to that tenant, and the name."""
    tenant, _, name = text.rpartition("/")
    return call.in_tenant(tenant), name
