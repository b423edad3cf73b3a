"""Asks the cluster about an app's volumes that follow its project, and reports what their hosts have done."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TextIO

from cli.printing import output
from cli.printing.hints import with_tenant
from cli.shipping.seed_messages import rollback_warnings
from connection.cluster import Cluster
from connection.failure import EXIT_INTERRUPTED, EXIT_UNREACHABLE, CommandFailed
from proto.objects_pb2 import Service
from proto.shipped_pb2 import CheckShippedReply, CheckShippedRequest, KeptFile, ShippedTree, VolumeDifferences
from spec.volumes.trash import undo_command


@dataclass(frozen=True)
class Update:
    """Names the files that a volume gets, and words the differences that its host leaves."""

    volume: str
    digest: str
    warnings: Callable[[str, Sequence[KeptFile]], Iterable[str]]


@dataclass(frozen=True)
class AppFiles:
    """Methods raise CommandFailed."""

    cluster: Cluster
    operation: str
    app: str
    tenant: str = ""

    def check(self, request: CheckShippedRequest | None = None) -> CheckShippedReply:
        whole_request = CheckShippedRequest(tenant=self.tenant, app=self.app)
        whole_request.MergeFrom(request or CheckShippedRequest())
        return self.cluster.read(self.operation).CheckShipped(whole_request)

    def compare(self, volume: str, tree: ShippedTree) -> list[VolumeDifferences]:
        """Returns the answers of the hosts of a volume, or of its slots' volumes."""
        request = CheckShippedRequest()
        request.updates.add(volume=volume, tree=tree)
        return [*self.check(request).differences]

    def deployed(self) -> set[tuple[str, str]]:
        """Returns the volumes that follow the project, with the digests of their files. Raises nothing."""
        with suppress(CommandFailed):
            volumes = (volume for volume in self.check().volumes if volume.seeded)
            return {(volume.name, files.digest) for volume in volumes for files in volume.deployed}
        return set()

    def rolled_back(self, deployed_before: set[tuple[str, str]]) -> list[Update]:
        changed = self.deployed() - deployed_before if deployed_before else ()
        return [Update(volume, digest, rollback_warnings) for volume, digest in sorted(changed)]

    @contextmanager
    def reporting(self, updates: Sequence[Update], stream: TextIO) -> Iterator[None]:
        """Surrounds the wait for new tasks. Then prints what hosts have put into the trash, or have left alone."""
        try:
            yield
        except CommandFailed as failure:
            if failure.exit_code not in (EXIT_INTERRUPTED, EXIT_UNREACHABLE):
                self._report(updates, stream)
            raise
        self._report(updates, stream)

    def _report(self, updates: Sequence[Update], stream: TextIO) -> None:
        for update in updates:
            with suppress(CommandFailed):  # the command has its verdict already
                answers = self.compare(update.volume, ShippedTree())
                for answer in (answer for answer in answers if answer.record.digest == update.digest):
                    for warning in update.warnings(answer.volume, answer.record.left_alone):
                        output.warn(warning)
                    if answer.record.trash_id:
                        undo = with_tenant(undo_command(answer.record.trash_id))
                        print(f"The old files of volume {answer.volume} are in the trash. To undo: {undo}", file=stream)


def rolled_back_in(service: Service) -> list[Update]:
    """Returns the updates of volumes by which a service has just gone back from its last revision."""
    before = {mount.shipped.digest for revision in service.revisions[-1:] for mount in revision.spec.container.mounts}
    mounts = (mount for mount in service.spec.container.mounts if mount.no_copy and mount.shipped.digest not in before)
    changed = {(mount.source, mount.shipped.digest) for mount in mounts if mount.HasField("shipped")}
    return [Update(volume, digest, rollback_warnings) for volume, digest in sorted(changed)]
