"""What a host reports of a volume, merged into the stored one. Pure."""

from __future__ import annotations

from daemon.orchestration.state.claims import (
    DELETE,
    GROW,
    MESSAGE_CHARACTERS_MAX,
    copy_on,
    is_lost,
    note_failure,
)
from daemon.orchestration.state.volume_group import LOST_KEPT_MS
from proto.objects_pb2 import Volume
from proto.storage_pb2 import Claim, VolumeReport

CSI_BYTES_MAX = 16 << 10


def merge_report(volume: Volume, node_id: str, report: VolumeReport, now_unix_ms: int) -> bool:
    """Changes `volume` in place; True where it is gone. Only the host with the present claim speaks for it."""
    copy, claim = copy_on(volume, node_id), volume.claim
    if copy is not None and copy.discard and report.discarded == copy.id:
        volume.copies.remove(copy)
    if not claim.number or (volume.node_id, claim.number) != (node_id, report.claim):
        return False
    if report.discarded == volume.meta.id:
        return volume.discard or (is_lost(volume) and not volume.created)
    if claim.state >= Claim.STATE_RELEASED:
        return False
    volume.problem = report.problem[:MESSAGE_CHARACTERS_MAX]
    if report.active and claim.state == Claim.STATE_GRANTED and report.csi.ByteSize() <= CSI_BYTES_MAX:
        if report.HasField("csi") and not volume.created:
            volume.csi.CopyFrom(report.csi)
        if is_lost(volume) and not volume.created:  # from now on somebody can look at it
            volume.kept_until_unix_ms = now_unix_ms + LOST_KEPT_MS
        claim.state, claim.takeover_wait_ms, volume.created = Claim.STATE_ACTIVE, 0, True
    told = {each.id: each for each in report.copies}
    for each in volume.copies:
        if (news := told.get(each.id)) is not None:
            each.taken_unix_ms = news.taken_unix_ms or each.taken_unix_ms
            each.current, each.problem = news.current, news.problem[:MESSAGE_CHARACTERS_MAX]
    if volume.HasField("move"):
        volume.move.problem = report.failed.get(volume.move.id, "")[:MESSAGE_CHARACTERS_MAX]
    if claim.state == Claim.STATE_RELEASING and report.released:
        claim.state = Claim.STATE_RELEASED
    _merge_results(volume, report, now_unix_ms)
    return False


def _merge_results(volume: Volume, report: VolumeReport, now_unix_ms: int) -> None:
    growth = f"{GROW}{volume.storage.size_bytes}"
    volume.grow_problem = report.failed.get(growth, "")[:MESSAGE_CHARACTERS_MAX]
    if growth in report.done:
        volume.size_bytes = volume.storage.size_bytes
    for each in list(volume.snapshots):
        if why := report.failed.get(DELETE + each.id if each.discard else each.id):
            note_failure(volume, f"snapshot {each.name}: {why}", now_unix_ms)
            each.discard = False
        if each.id in report.failed or DELETE + each.id in report.done:
            volume.snapshots.remove(each)
        elif not each.handle:
            each.handle = report.done.get(each.id, "")[:MESSAGE_CHARACTERS_MAX]
    if volume.restore.id in report.failed:
        note_failure(volume, f"it was not restored: {report.failed[volume.restore.id]}", now_unix_ms)
    if volume.restore.id in report.failed or volume.restore.id in report.done:
        volume.ClearField("restore")
