"""Removes images that nothing uses, as plan.py decides."""

from __future__ import annotations

import logging

import trio

from daemon.leader.writer import Writer
from daemon.workloads.images.unused.plan import disk_is_full, plan_image_ages
from proto import objects_pb2 as objects

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 300.0
FULL_POLL_S = 90.0  # while a disk is full: a host takes a minute to delete a removed image


async def remove_unused_images(writer: Writer, keep_days: int) -> None:
    """Waits for the next poll, which comes sooner if a disk is full, and removes unused images."""
    await trio.sleep(FULL_POLL_S)
    waited_s = FULL_POLL_S
    while waited_s < POLL_INTERVAL_S and not writer.store.table(objects.Node).where(disk_is_full):
        await trio.sleep(FULL_POLL_S)
        waited_s += FULL_POLL_S
    if not len(writer.store.table(objects.Image)):
        return
    removed = await writer.commit(lambda draft: plan_image_ages(draft, keep_days))
    for image in removed:
        logger.info("image %s leaves the cluster: %s", image.name, image.why)
