"""Lists the daemon's features in start order.

A feature is a function in the `wiring.py` of its package. It yields what it adds on every host, and then what it
adds on voters.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from daemon.access import wiring as access
from daemon.agent import wiring as agent
from daemon.monitoring import wiring as monitoring
from daemon.network import wiring as network
from daemon.operations import wiring as operations
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts
from daemon.workloads import wiring as workloads

FEATURES: Sequence[Callable[[Parts], Iterator[Feature]]] = (
    access.audit,  # first, so that it records the refusals of the others
    network.paths,
    operations.membership,
    operations.rotation,
    agent.description,
    agent.tasks,
    agent.cut_off,  # keeps load balancing correct while the host has no leader
    workloads.apps,
    workloads.releases,
    workloads.commands,
    network.networks,
    network.addresses,
    workloads.trash,
    workloads.secrets,
    workloads.images,
    agent.volumes,
    network.routes,
    operations.maintenance,
    monitoring.doctor,
    monitoring.metrics,
    monitoring.history,
    agent.garbage,
    operations.chaos,
    monitoring.events,
    monitoring.receivers,
    monitoring.alerts,
    monitoring.summaries,
    operations.backups,
    operations.data_backups,
    access.contexts,
    access.accounts,
    agent.disk_guard,
    access.oidc,
    network.regions,  # after `accounts`, whose interceptor must also end the streams forwarded to other regions
    operations.joining_features,
)
