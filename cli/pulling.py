"""Asks the cluster to pull images, and shows the progress of each layer.

To refresh an image is to pull it again although the cluster has it. A progress line is "going" until it is "done".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TextIO

from cli.printing import humanize, output
from cli.progress.live import Live
from cli.progress.stages import Line, Progress
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.transport.call_errors import is_unimplemented
from proto import control_pb2, objects_pb2
from spec.container import PULL_POLICIES

PULL_SECONDS_MAX = 4 * 3600.0
DIGEST_LENGTH = 12


def pull(cluster: Cluster, image: str, refresh: bool, stream: TextIO, app: str = "") -> control_pb2.PullImageReply:
    """Pulls an image and waits until the leader has it. Raises CommandFailed if the pull fails."""
    operation = f"pull {image}"
    request = control_pb2.PullImageRequest(image=image, refresh=refresh, app=app)
    live = Live(stream)
    last_reply = control_pb2.PullImageReply()
    for reply in cluster.stream(operation, lambda control: control.PullImage(request, timeout=PULL_SECONDS_MAX)):
        last_reply = reply
        if reply.layers and not reply.present:
            live.show(
                Progress(tuple(map(_layer_line, reply.layers)) if stream.isatty() else _progress_line(image, reply))
            )
    if not last_reply.image_id:
        raise CommandFailed(operation, "the pull ended without an answer; see `fairway image ls`")
    return last_reply


def pull_for(
    cluster: Cluster,
    services: Iterable[objects_pb2.ServiceSpec],
    stream: TextIO,
    *,
    policy: str = "",
    leave_missing: bool = False,
    required: bool = False,
    built: Collection[str] = (),
    app: str = "",
) -> None:
    """Pulls the services' images before a deploy, each once.

    A failed refresh is an error. Failing to pull a missing image is only a warning unless `required` is set: the tasks
    wait, and the leader retries. `policy` overrides the services' pull policies. `leave_missing` leaves missing images
    for the leader to pull later. `built` lists locally built images, which are never pulled.
    """
    refresh_by_image: dict[str, bool] = {}
    for spec in services:
        if policy and spec.container.image not in built:
            spec.container.pull_policy = PULL_POLICIES[policy]
        if spec.container.pull_policy == objects_pb2.PULL_POLICY_NEVER:
            continue
        refresh = spec.container.pull_policy == objects_pb2.PULL_POLICY_ALWAYS
        for name in (spec.container.image, *(init.image for init in spec.container.init_tasks)):
            if name and name not in built:
                refresh_by_image[name] = refresh_by_image.get(name, False) or refresh
    for name, refresh in sorted(refresh_by_image.items()):
        if leave_missing and not refresh:
            continue
        try:
            reply = pull(cluster, name, refresh, stream, app)
        except CommandFailed as failure:
            if refresh or (required and not is_unimplemented(failure.__cause__)):
                raise
            if not is_unimplemented(failure.__cause__):
                output.warn(str(failure))
        else:
            if not reply.present:
                print(describe_pull(reply), file=stream)


def describe_pull(reply: control_pb2.PullImageReply) -> str:
    if reply.present:
        return f"{reply.name} is up to date ({reply.manifest_digest})"
    size_bytes = sum(layer.size_bytes for layer in reply.layers)
    return f"Pulled {reply.name} ({humanize.size(size_bytes)}, {reply.manifest_digest})"


def _progress_line(image: str, reply: control_pb2.PullImageReply) -> tuple[Line]:
    done_bytes = sum(layer.size_bytes if layer.here else layer.done_bytes for layer in reply.layers)
    size_bytes = sum(layer.size_bytes for layer in reply.layers)
    return (Line(image, "going", f"pulled {humanize.size(done_bytes)} of {humanize.size(size_bytes)}"),)


def _layer_line(layer: control_pb2.LayerProgress) -> Line:
    name = layer.digest.removeprefix("sha256:")[:DIGEST_LENGTH]
    size = humanize.size(layer.size_bytes)
    if layer.here:  # downloaded and verified
        return Line(name, "done", size)
    return Line(name, "going", f"{humanize.size(layer.done_bytes)} of {size}")
