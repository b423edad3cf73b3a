"""Decides whether the name of a built image applies to the whole tenant or only to one app. Pure.

An image that a deploy builds is stored under its name for the whole tenant, unless another app already uses that name;
then it is stored for the app alone. So a branch that is deployed as another app never changes the image that other
apps get. The image of a preview (a temporary app) is always stored for that app alone.

An `Importer` describes who brings an image into the cluster. A *scope* is a namespace of image names: the whole
cluster, a tenant or an app.
"""

from __future__ import annotations

from daemon.node.errors import Refused
from daemon.state.images import ImageScope, Importer, image_named
from daemon.workloads.images.plan import users_of, valid_reference
from proto import objects_pb2 as objects
from proto.control_pb2 import LoadImageRequest, TagImageRequest
from proto.rules.levels import RELEASES_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store
from raft.view import unfiltered
from spec.app import app_name_problem

FIELD_CHARACTERS_MAX = 128


def stated_build(store: Store, request: LoadImageRequest | TagImageRequest) -> objects.ImageBuild | None:
    """Returns the request's build information, if it has any and the cluster can store it. Raises Refused."""
    if not request.HasField("build") or feature_level_of(store) < RELEASES_LEVEL:
        return None
    build = request.build
    if problem := app_name_problem(build.app):
        raise Refused(f"{build.app[:64]!r} cannot be the name of an app: {problem}")
    if max(map(len, (build.sources, build.options, build.commit))) > FIELD_CHARACTERS_MAX:
        raise Refused(f"the fingerprints and the commit of a build have at most {FIELD_CHARACTERS_MAX} characters")
    return build


def importer_for(store: Store, importer: Importer, name: str, build: objects.ImageBuild | None) -> Importer:
    """Returns the importer with the scopes in which an image of this name is to be stored. Raises Refused."""
    if build is None:
        return importer
    store = unfiltered(store)
    scope = importer.scopes[0]
    app = store.table(objects.App).unique("name", (importer.tenant, build.app))
    is_preview = build.for_preview or (app is not None and bool(app.lifetime_ms))
    if not is_preview and (
        not build.by_deploy or (not scope.app and _may_take_shared_name(store, scope, name, build.app))
    ):
        return importer
    return importer._replace(scopes=(ImageScope(importer.tenant, build.app),))


def _may_take_shared_name(store: Store, scope: ImageScope, name: str, app: str) -> bool:
    shared_image = image_named(store, scope, valid_reference(name))
    if shared_image is None:
        return True
    if shared_image.build.by_deploy:
        return shared_image.build.app == app or all(
            other.meta.name != shared_image.build.app for other in store.table(objects.App)
        )
    users = {user.partition("/")[0] for user in users_of(store, shared_image)}
    return app in users or shared_image.build.app == app or not (users or shared_image.build.app)
