"""Applies a caller's rights to images and registries. Pure.

An `Importer` describes a caller who stores images. Its scopes are the namespaces that get them: an app's, an isolated
tenant's, or SHARED, which all other tenants use. Project files are the local files that a deploy uploads for its
mounts; they are stored as images too.
"""

from __future__ import annotations

import json
from typing import Any

from daemon.access.admission import Access
from daemon.access.redaction import HIDDEN
from daemon.node.errors import Kind, Refused
from daemon.state.images import SHARED, ImageScope, Importer, scope_of
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Grant
from proto.formats.shipped_files import is_project_files
from proto.rules.roles import Verb, covers_app, is_pattern
from raft.store import Change
from spec.app import app_name_problem
from spec.registries import admin_settings


def importer_of(access: Access) -> Importer:
    """Returns where the call stores images: in its whole tenant, or else in each app that it has a grant for."""
    rights = access.rights
    tenant = access.tenant
    if rights.has(access.verb, tenant):
        scopes = [ImageScope(tenant) if access.isolated else SHARED]
    else:
        apps = {grant.app for grant in rights.with_verb(access.verb) if grant.tenant == tenant}
        scopes = [ImageScope(tenant, app) for app in sorted(apps)]
    return Importer(tenant, tuple(scopes), untrusted=not rights.is_admin)


def storing_importer(access: Access, app: str) -> Importer:
    """Returns the importer for a call that stores images, with each app pattern that covers `app` replaced by `app`.

    Other patterns are dropped. Raises Refused if no scope is left.
    """
    importer = importer_of(access)
    scopes = [
        scope._replace(app=app) if is_pattern(scope.app) else scope
        for scope in importer.scopes
        if not is_pattern(scope.app) or (covers_app(scope.app, app) and not app_name_problem(app))
    ]
    if not scopes:
        if not app_name_problem(app):
            raise access.rights.refusal(access.verb, access.tenant, app)
        raise Refused("your grant covers apps by a pattern, so only `fairway deploy` can store images", Kind.DENIED)
    return importer._replace(scopes=tuple(dict.fromkeys(scopes)))


def allows_image(grant: Grant, image: objects.Image) -> bool:
    """Returns whether the grant may use the image.

    A grant that is limited to previews (apps that expire) may not use an image that was built or loaded for the whole
    tenant, unless it names that image. Such an image may contain any app's code.
    """
    return not grant.previews or bool(image.app or image.pulled_unix_ms) or f"image/{image.meta.name}" in grant.uses


def is_hidden(access: Access, stored: Any) -> bool:
    """Returns whether the object holds project files that the caller may not see.

    Project files that name no app may belong to any app, and the shared ones include upgrade packages.
    """
    if not isinstance(stored, objects.Image) or stored.app or not is_project_files(stored.meta.name):
        return False
    if scope_of(stored) == SHARED:
        return not access.rights.is_admin
    return not access.rights.has(access.verb, stored.meta.tenant)


def needs_admin(change: Change) -> bool:
    stored = change.before or change.after
    if isinstance(stored, objects.Registry):
        before, after = (registry or objects.Registry() for registry in (change.before, change.after))
        return admin_settings(before) != admin_settings(after)  # type: ignore[arg-type]
    return isinstance(stored, objects.Image) and scope_of(stored) == SHARED and is_project_files(stored.meta.name)


def readable_config(access: Access, image: objects.Image, config: bytes) -> bytes:
    """Returns an image's configuration as JSON. A caller who may not deploy the image gets no environment values and
    no build history, which repeats them and the build arguments."""
    rights = access.rights
    tenant = access.tenant_of(image)
    if rights.has(Verb.DEPLOY, tenant, image.app) if image.app else rights.has_within(Verb.DEPLOY, tenant):
        return config
    document = json.loads(config)
    redacted_document = {
        key: document[key] for key in ("architecture", "os", "variant", "created", "rootfs") if key in document
    }
    settings = document.get("config") or {}
    redacted_document["config"] = {
        key: value for key, value in settings.items() if key.lower() not in ("env", "onbuild")
    }
    redacted_document["config"]["Env"] = [f"{text.partition('=')[0]}={HIDDEN}" for text in settings.get("Env") or ()]
    return json.dumps(redacted_document).encode()
