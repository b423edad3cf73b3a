"""Hosts that describe themselves as a build from before `build_features` does."""

from __future__ import annotations

from proto.objects_pb2 import NodeDescription
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host


def run_older_build(cluster: Cluster, host: Host) -> None:
    describe = host.kernel.system.describe

    def without_features() -> NodeDescription:
        description = describe()
        description.ClearField("build_features")
        return description

    host.kernel.system.describe = without_features
    cluster.wait_stored(lambda: not cluster.node(host).description.build_features, f"{host.name} is described", 90)
