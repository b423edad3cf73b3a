"""Plays each way of ways.py once, and then random steps."""

from __future__ import annotations

from pathlib import Path

import trio

from tests.volumes.model.user import User, new_user
from tests.volumes.model.ways import Way

TOUR = (
    ("deploy_new", "a", "btrfs with a copy"),
    ("import_volume", "a/data"),
    ("put_disk_back", "a/data"),
    ("undo",),
    ("fail_over", "a/data"),
    ("down", "a", True),
    ("wait_days", 31),
    ("deploy_new", "b", "btrfs"),
    ("snapshot", "b/data"),
    ("restore_dump", "b/data"),
    ("restore_snapshot", "b/data"),
    ("remove_snapshot", "b/data"),
    ("move", "b/data"),
    ("convert", "b", "ext4"),
    ("grow", "b/data"),
    ("restore_path", "b/data"),
    ("restore_in_place", "b/data"),
    ("back_up",),
    ("expire_preview",),
    ("restore_cluster", True),
    ("deploy_new", "c", "memory"),
    ("purge", "c/data"),
    ("deploy_new", "d", "declared by the image"),
    ("copy_volumes",),
    ("move_volumes_away",),
    ("leave_unused",),
    ("down_and_undo", "d"),
    ("run_job",),
    ("update_project_files",),
    ("fill_disk",),
)


def run_steps(folder: Path, seed: int, steps: int) -> User:
    """Plays that many steps, the tour included, and returns the user with the counts.

    A seed fixes the user's choices, but not the ids or the timing of the hosts.
    """

    async def main() -> User:
        async with new_user(folder, seed) as user:
            for step in TOUR:
                await user.play(*step)
            assert all(user.played[each] for each in Way), f"not played: {set(Way) - set(+user.played)}"
            while len(user.log) <= steps:
                await user.step()
            await user.check_all()
            await user.play("take_all_back")
            return user

    return trio.run(main)
