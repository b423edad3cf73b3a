"""Declares the background loops and RPC handlers of deploys, releases, the volume trash, secrets and images.

Each function gets the daemon's shared components (`Parts`), and yields `Feature`s, which list what the daemon must run.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from daemon.access.on_behalf import admit
from daemon.agent import project_file_access
from daemon.leader.loops import Loop, changes_to
from daemon.server.api.control.apps import ControlApps
from daemon.server.api.control.budgets import ControlBudgets
from daemon.server.api.control.images import ControlImages
from daemon.server.api.control.jobs import ControlJobs
from daemon.server.api.control.objects import ControlObjects
from daemon.server.api.control.permissions import ControlPermissions
from daemon.server.api.control.project_files import ControlProjectFiles
from daemon.server.api.control.registries import ControlRegistries
from daemon.server.api.control.releases import ControlReleases
from daemon.server.api.control.secrets import ControlFiles
from daemon.server.api.control.serving import ControlServing
from daemon.server.api.control.standalone import ControlStandalone
from daemon.server.api.control.tenants import ControlTenants
from daemon.server.api.control.trash import ControlTrash
from daemon.server.api.host.images import ImagesApi
from daemon.server.api.host.task_secrets import SecretsApi
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts
from daemon.workloads.controller import clone_loop, restart_loop
from daemon.workloads.deploy.live_folder_moves import live_folder_loop
from daemon.workloads.images.blob_sending import BlobSender
from daemon.workloads.images.missing.controller import MissingImageController
from daemon.workloads.images.unused.controller import remove_unused_images
from daemon.workloads.previews.controller import expiry_loop
from daemon.workloads.releases.controller import release_loop, revert_loop
from daemon.workloads.trash.controller import refill_loop, trash_loop
from daemon.workloads.variables.controller import sealing_loop


def apps(parts: Parts) -> Iterator[Feature]:
    if parts.voter is not None:
        handlers = ControlApps, ControlJobs, ControlProjectFiles, ControlBudgets, ControlPermissions, ControlStandalone
        yield Feature(
            control_handlers=[
                handler_class() for handler_class in (*handlers, ControlObjects, ControlTenants, ControlServing)
            ]
        )


def releases(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        yield Feature(
            leader_loops=lambda leading: [
                release_loop(voter, admit),
                revert_loop(leading.writer, admit),
                live_folder_loop(leading.writer),
                expiry_loop(leading.writer),
            ],
            control_handlers=[ControlReleases()],
        )


def commands(parts: Parts) -> Iterator[Feature]:
    if parts.voter is not None:
        yield Feature(leader_loops=lambda leading: [restart_loop(leading.writer, admit), clone_loop(leading.writer)])


def trash(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        yield Feature(
            leader_loops=lambda leading: [trash_loop(leading.writer), refill_loop(voter)],
            control_handlers=[ControlTrash()],
        )


def secrets(parts: Parts) -> Iterator[Feature]:
    yield Feature(host_handlers=[SecretsApi(parts.voter)])
    if (voter := parts.voter) is not None:
        yield Feature(leader_loops=lambda _: [sealing_loop(voter)], control_handlers=[ControlFiles()])


def images(parts: Parts) -> Iterator[Feature]:
    config = parts.config
    store = parts.runtime.images
    voter = parts.voter

    def may_read_files(node_id: str, digest: str) -> bool:
        if voter is not None:
            return project_file_access.may_read(voter.store, node_id, digest)
        return project_file_access.is_voter(parts.view.node(node_id))

    blobs = BlobSender(store, config.images.send_bytes_per_second_max, may_read_files)
    yield Feature(host_handlers=[ImagesApi(blobs, parts.images)])
    if (voter_parts := parts.voter_parts) is not None:
        pulls = voter_parts.pulls
        # A deploy from the command line has pulled its images already. Any other missing image may be about to be
        # loaded, so the loop waits a moment.
        wakes = changes_to("services", "images", "nodes", "registries", "tenants")
        yield Feature(
            starts=[pulls.offers.run],
            leader_loops=lambda leading: [
                Loop(
                    "image pulls", 2, MissingImageController(voter_parts.context, pulls).work, wakes=wakes, settle_s=2
                ),
                Loop("unused images", 0, partial(remove_unused_images, leading.writer, config.garbage.image_keep_days)),
            ],
            control_handlers=[
                ControlImages(store, parts.images.changed, pulls),
                ControlRegistries(pulls),
            ],
        )
