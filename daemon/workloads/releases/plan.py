"""Records the outcomes of current releases, and rolls back failed ones that have `on_failure: rollback`. Pure.

`GOING` means under way. `Admit` runs a plan with the rights of the account that deployed the release.
"""

from __future__ import annotations

from functools import partial

from daemon.node.errors import Refused
from daemon.node.identity.variable_sealing import VariableCipher
from daemon.state.causes import Admit, Cause
from daemon.state.draft import Draft
from daemon.state.releases import find_release
from daemon.workloads.releases.outcome import MESSAGE_CHARACTERS_MAX, Outcome, outcome_of, record_outcome
from daemon.workloads.releases.rollback import Rollback, plan_rollback
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from raft.store import Store

NOTE_INTERVAL_MS = 240_000  # between updates of a running release's `polled_unix_ms`
GAP_MS_MAX = 300_000  # a longer gap between two updates means that no leader was watching


def is_undecided(release: Release) -> bool:
    """Returns whether the release is under way, or has failed and may still succeed."""
    return release.state in (Release.STATE_GOING, Release.STATE_FAILED) and not release.rolled_back


def undecided_releases(store: Store) -> list[tuple[objects.App, Release]]:
    """Returns the undecided releases that are the current release of their app, each with that app."""
    apps = store.table(objects.App)
    pairs = (
        (apps.unique("name", (release.meta.tenant, release.app)), release)
        for release in store.table(Release).where(is_undecided)
    )
    return [(app, release) for app, release in pairs if app is not None and app.release == release.number]


def plan_outcome(draft: Draft, release_id: str, cipher: VariableCipher, admit: Admit) -> None:
    """Evaluates one release. A rollback is tried once, when the release fails."""
    release = draft.store.get(Release, release_id) or Release()
    app = draft.store.table(objects.App).unique("name", (release.meta.tenant, release.app))
    if app is None or app.release != release.number or not is_undecided(release):
        return
    if release.state == Release.STATE_GOING and _record_poll_time(draft, release):
        return
    outcome = outcome_of(draft.store, app, release, draft.now_unix_ms, jumped_unix_ms=draft.jumped_unix_ms)
    fails = outcome.state == Release.STATE_FAILED and release.state == Release.STATE_GOING
    if fails and release.roll_back_on_failure:
        details = {"failed_release": str(release.number)}
        cause = Cause("roll-back-app", release.meta.tenant, release.app, release.actor, release.author, details)
        try:
            admit(
                draft,
                cause,
                partial(plan_failure, app=app, message=outcome.message, rollback=Rollback(), cipher=cipher),
            )
        except Refused as refused:
            outcome = Outcome(outcome.state, f"{outcome.message}; it was not rolled back: {refused.message}")
        else:
            return
    record_outcome(draft, app, release, outcome)


def _record_poll_time(draft: Draft, release: Release) -> bool:
    """Records that a leader is watching the release, and returns whether it changed the release.

    After a gap, the release's deadlines start again, so that time without a leader does not make it fail.
    """
    elapsed_ms = draft.now_unix_ms - (release.polled_unix_ms or release.meta.created_unix_ms)
    if elapsed_ms >= NOTE_INTERVAL_MS:
        draft.edit(release).polled_unix_ms = draft.now_unix_ms
    if elapsed_ms > GAP_MS_MAX:
        draft.edit(release).resumed_unix_ms = draft.now_unix_ms
    return elapsed_ms >= NOTE_INTERVAL_MS


def plan_failure(
    draft: Draft, app: objects.App, message: str, rollback: Rollback, cipher: VariableCipher
) -> tuple[control.PlanAppReply, objects.App]:
    """Marks the current release as failed, and rolls it back. Raises Refused."""
    release = draft.edit(find_release(draft.store, app))
    if release.state != Release.STATE_FAILED:
        release.state = Release.STATE_FAILED
        release.message = message[:MESSAGE_CHARACTERS_MAX]
    return plan_rollback(draft, app, rollback, cipher)
