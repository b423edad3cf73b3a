"""Creates and ends silences, which suppress the notifications of matching alerts for a while. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from daemon.monitoring.alerts.states import is_open, matches
from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from daemon.state.history import kind_name_of, name_of
from daemon.state.lookup import did_you_mean
from daemon.state.tenants import app_of, tenant_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, CreateSilenceReply, CreateSilenceRequest, Silence
from proto.http_pb2 import Certificate
from raft.store import Store
from raft.view import caller_view, unfiltered
from spec.alerts import DEFAULT_ALERTS
from spec.formatting import duration_text

DURATION_MS_MAX = 90 * 86_400_000
COMMENT_CHARACTERS_MAX = 500
SILENCES_MAX = 200  # per tenant; the same limit applies to cluster-wide silences
ID_CHARACTERS_MIN = 4


def plan_silence(draft: Draft, request: CreateSilenceRequest, tenant: str, actor: str) -> CreateSilenceReply:
    """Creates a silence. Without a target it covers the alerts of `tenant`, or all if that is empty. Raises Refused."""
    if not 1000 <= request.duration_ms <= DURATION_MS_MAX:
        raise Refused(f"a silence lasts between 1 s and {duration_text(DURATION_MS_MAX)}")
    if len(request.comment) > COMMENT_CHARACTERS_MAX:
        raise Refused(f"the comment has {len(request.comment)} characters; the limit is {COMMENT_CHARACTERS_MAX}")
    view = caller_view(draft.store)
    silence = _scope(view, request.target) if request.target else Silence(meta=objects.Meta(tenant=tenant))
    if request.alert:
        _check_name(view, request.alert, silence)
        silence.alert = request.alert
    all_silences = unfiltered(draft.store).table(Silence)
    if sum(other.meta.tenant == silence.meta.tenant for other in all_silences) >= SILENCES_MAX:
        raise Refused(f"there are {SILENCES_MAX} silences already; end some", Kind.EXHAUSTED)
    silence.meta.id = draft.new_id()
    silence.meta.format = 1
    silence.meta.name = silence.meta.id[:8]
    silence.ends_unix_ms = draft.now_unix_ms + request.duration_ms
    silence.comment = request.comment
    silence.created_by = actor
    count = sum(is_open(alert) and matches(silence, alert) for alert in view.table(Alert))
    draft.create(silence)
    return CreateSilenceReply(silence=silence, alert_count=count)


def plan_end_silence(draft: Draft, text: str) -> Silence:
    """Deletes and returns the silence whose id starts with `text`. Raises Refused."""
    candidates = [silence for silence in caller_view(draft.store).table(Silence) if _has_id(silence, text)]
    if len(candidates) > 1:
        raise Refused(f"{text!r} is the beginning of {len(candidates)} silences' IDs; write more of it")
    if not candidates:
        raise Refused(f"there is no silence {text[:80]!r}; `fairway alert silences` lists them", Kind.NOT_FOUND)
    draft.delete(candidates[0])
    return candidates[0]


def _has_id(stored: Any, text: str) -> bool:
    return len(text) >= ID_CHARACTERS_MIN and stored.meta.id.startswith(text)


def _scope(store: Store, target: str) -> Silence:
    scopes = dict(_matching_scopes(store, target, short=False)) or dict(_matching_scopes(store, target, short=True))
    if not scopes:
        names = (
            name_of(subject) for kind in (objects.Node, objects.App, objects.Service) for subject in store.table(kind)
        )
        hint = f"; for all alerts of this name, use --alert {target}" if target in DEFAULT_ALERTS else ""
        raise Refused(
            f"there is no alert, host, app, service or volume {target[:80]!r}{did_you_mean(target[:80], names)}{hint}",
            Kind.NOT_FOUND,
        )
    if len({subject.SerializeToString() for subject in scopes.values()}) > 1:
        raise Refused(f"{target!r} may be {' or '.join(sorted(scopes)[:5])}; give the ID of one, or use --tenant")
    return next(iter(scopes.values()))


def _matching_scopes(store: Store, target: str, short: bool) -> Iterator[tuple[str, Silence]]:
    """Yields a description and a scope for each match of `target`. `short` matches bare names and alert id prefixes."""
    for kind in (objects.Node, objects.App, objects.Service, objects.Volume, Certificate):
        stored: Any
        for stored in store.table(kind):
            if target in ((stored.meta.name,) if short else (stored.meta.id, name_of(stored))):
                tenant = "" if kind is objects.Node else tenant_of(stored)
                subject = "" if kind is objects.App else name_of(stored)
                description = f"{kind_name_of(stored)} {name_of(stored)} ({stored.meta.id})"
                yield description, Silence(meta=objects.Meta(tenant=tenant), app=app_of(stored), subject=subject)
    if short:
        for alert in store.table(Alert):
            if _has_id(alert, target) or (
                target == alert.subject and alert.subject_kind in ("cluster", "maintenance", "account")
            ):
                name = "" if target == alert.subject else alert.meta.name
                meta = objects.Meta(tenant=alert.meta.tenant)
                yield f"alert {alert.meta.id}", Silence(meta=meta, app=alert.app, subject=alert.subject, alert=name)


def _check_name(store: Store, name: str, silence: Silence) -> None:
    if silence.alert not in ("", name):
        raise Refused(f"that alert is {silence.alert}, not {name[:80]}")
    rules = (rule.name for service in store.table(objects.Service) for rule in service.spec.alerts.rules)
    if name not in (known_names := {*DEFAULT_ALERTS, *rules}):
        raise Refused(f"there is no alert named {name[:80]!r}{did_you_mean(name[:80], known_names)}", Kind.NOT_FOUND)
