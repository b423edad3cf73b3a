"""Plans a deploy request: the app's changes, its release record and, for a temporary app, its expiry. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from daemon.node.errors import Kind, Refused
from daemon.node.identity.variable_sealing import VariableCipher
from daemon.state.draft import Draft
from daemon.state.inherited_permissions import inheritance_warnings
from daemon.state.level import require_level
from daemon.state.releases import releases_of, services_of
from daemon.state.volumes.data_changes import left_in_default, renamed_app
from daemon.workloads.commands.stopping import override_stop
from daemon.workloads.deploy.added_mounts import Findings, report_covered_files
from daemon.workloads.deploy.images import Pins
from daemon.workloads.deploy.implied_restarts import with_implied_restarts
from daemon.workloads.deploy.live_folders import drop_copied_losses, host_change_losses, plan_live_folder
from daemon.workloads.deploy.one_offs import check_covers_nothing
from daemon.workloads.deploy.outside_callers import NO_CALLS, SeenCalls
from daemon.workloads.deploy.plan import plan_deploy
from daemon.workloads.previews.checks import check_not_using_previews
from daemon.workloads.previews.plan import lifetime_of, renew
from daemon.workloads.previews.routes import plan_giving_way, previews_giving_way
from daemon.workloads.releases.promotion import promote, with_other_files
from daemon.workloads.releases.record import plan_release
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.releases_pb2 import GitCommit, Release
from proto.rules.levels import COMPOSE_COMMAND_LEVEL, LAYER_LEVEL, RELEASES_LEVEL
from raft.cluster_level import feature_level_of
from raft.view import caller_view
from spec.commits import commit_loss
from spec.formatting import names_text


@dataclass(frozen=True)
class Deployer:
    """Holds what the leader adds to a request.

    `files` are the app's secrets and configs, ready to be stored. `checked` means that the app's spec has been
    validated.
    """

    actor: str
    cipher: VariableCipher
    files: Sequence[objects.TaskFile] = ()
    checked: bool = False
    plan_only: bool = False
    is_admin: bool = False  # the caller is an admin of the whole cluster
    covered_files: Findings = ()  # what hosts have found where the request adds mounts
    seen_calls: SeenCalls = NO_CALLS  # what hosts have found where it closes ports


def plan_request(
    draft: Draft, request: control.DeployAppRequest, deployer: Deployer
) -> tuple[control.PlanAppReply, objects.App]:
    """Drafts the deploy and its release, and returns the changes and the app, like `plan_deploy`. Raises Refused."""
    store = draft.store
    app = with_implied_restarts(store, request.app, request.without_restart)
    granted = plan_live_folder(draft, request, deployer.actor, is_admin=deployer.is_admin)
    if request.rerun or request.no_start or request.HasField("one_off"):
        require_level(store, COMPOSE_COMMAND_LEVEL, "these options of `fairway compose`")
    pins = Pins(request.image_digests)
    lifetime_ms = lifetime_of(store, app, request.lifetime_ms, deployer.is_admin)
    release = Release(actor=deployer.actor, roll_back_on_failure=app.roll_back_on_failure)
    if request.HasField("settle_ms"):
        if request.settle_ms < 0:
            raise Refused("`settle_ms` cannot be negative")
        release.settle_ms = request.settle_ms
    if request.HasField("commit"):
        release.commit.CopyFrom(request.commit)
        if feature_level_of(store) < LAYER_LEVEL:
            release.commit.ClearField("committed_unix_ms")
    to_build: Sequence[str] = request.images_to_build
    # An admin is warned if the app's data are still in the tenant `default`.
    warnings = list(left_in_default(store, app.tenant, app)) if deployer.is_admin else []
    if request.only_services and release.roll_back_on_failure:
        release.roll_back_on_failure = False
        warnings.append("`on_failure: rollback` does not apply to this deploy, since it could change other services")
    if request.HasField("from_release"):
        require_level(store, RELEASES_LEVEL, "releases")
        promotion = promote(store, app, request.from_release, to_build, draft.now_unix_ms)
        app = promotion.app
        pins = Pins(promotion.digests, renames=True, own=to_build)
        to_build = ()
        release.images_from.app = promotion.release.app
        release.images_from.number = promotion.release.number
        release.ClearField("commit")  # the commit that counts is the one that the promoted images were built from
        if promotion.release.HasField("commit"):
            release.commit.CopyFrom(promotion.release.commit)
        is_same_commit = request.commit.id and request.commit.id == release.commit.id and not request.commit.modified
        warnings += promotion.warnings
        if not is_same_commit and (untested := list(with_other_files(promotion))):
            warnings.append(
                f"the project files of {names_text(untested, 'services')} come from this folder, and differ from those "
                f"of {request.from_release.app}; check out the commit that was tested there"
            )
            if release.HasField("commit"):
                release.commit.modified = True
    origin = request.origin if request.HasField("origin") else None  # an older client has none
    runs_beside_original = bool(lifetime_ms) or request.HasField("from_release")
    planned_builds = to_build if deployer.plan_only else None
    is_one_off = request.HasField("one_off")
    previews = [] if lifetime_ms or is_one_off else previews_giving_way(store, app, request.only_services)
    try:
        reply, stored = plan_deploy(
            draft,
            app,
            deployer.files,
            origin,
            deployer.checked,
            planned_builds,
            cipher=deployer.cipher,
            pins=pins,
            is_copy=runs_beside_original,
            is_preview=bool(lifetime_ms),
            previews=previews,
            recreates=request.force_recreate,
            renews_volumes=request.renew_anonymous_volumes,
            only=request.only_services,
            no_dependencies=request.no_dependencies,
            all_values=request.all_values,
            seen_calls=deployer.seen_calls,
            granted=granted,
            rerun=request.rerun,
            no_start=request.no_start,
            one_off=request.one_off if is_one_off else None,
        )
    except Refused as refused:  # a renamed app clashes with its own routes and ports
        hints = renamed_app(caller_view(store), app.tenant, app, origin)
        if refused.kind is Kind.CONFLICT and not runs_beside_original and (hint := next(hints, "")):
            raise Refused(f"{refused.message}. Besides, {hint}", refused.kind) from refused
        raise
    drop_copied_losses(store, request, reply)
    reply.losses.extend(host_change_losses(store, request))
    changed = list(filter(None, draft.changed(objects.Service).values()))
    check_not_using_previews(store, changed)
    if is_one_off:
        check_covers_nothing(request.one_off.service, deployer.covered_files, reply)
        return reply, stored
    report_covered_files(draft, deployer.covered_files, reply)
    reply.warnings.extend(warnings)
    reply.warnings.extend(inheritance_warnings(store, stored.meta.tenant, app.name, changed, deployer.actor))
    ending = {change.service for change in reply.changes if change.tasks_replaced or change.action == change.REMOVE}
    services = services_of(store, stored)
    override_stop(draft, [services[name] for name in sorted(ending & services.keys())], request.stop)
    renew(draft, stored, lifetime_ms)
    plan_release(draft, stored, reply, release, deployer.cipher)
    if release.number and not reply.other_project and (earlier := releases_of(store, stored)):
        _compare_commits(earlier[0].commit, release.commit, reply)
    reply.warnings.extend(plan_giving_way(draft, previews))
    return reply, stored


def _compare_commits(before: GitCommit, after: GitCommit, reply: control.PlanAppReply) -> None:
    """Adds both commits to the reply if they differ. If the new one is older, reports that as a loss of changes.

    It compares dates, since a CI pipeline's clone often has only the commit that it deploys.
    """
    if before.id and after.id and before.id != after.id:
        reply.commit_before.CopyFrom(before)
        reply.commit_after.CopyFrom(after)
        if 0 < after.committed_unix_ms < before.committed_unix_ms:
            reply.losses.append(commit_loss(before, after))
