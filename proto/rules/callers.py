"""Who may call which gRPC method, and whether it changes anything: one table for all services. daemon/rpc/access.py
enforces it.

A method that is not here is refused to everybody, and `python -m proto.generate --check` names it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass


class Who(enum.Flag):
    """A caller's part in the cluster, as this host knows it now. A removed host has none."""

    ROOT = enum.auto()  # through the host's own Unix socket
    ROOT_OF_WORKER = enum.auto()  # the same, on a host that has no say in the cluster
    OPERATOR = enum.auto()  # by certificate, or passed on by a voter
    VOTER = enum.auto()  # a host whose role lets it vote: it holds the whole state anyway
    WORKER = enum.auto()


NOBODY = Who(0)
LOCAL_ROOT = Who.ROOT | Who.ROOT_OF_WORKER
OPERATORS = Who.ROOT | Who.OPERATOR
VOTERS = Who.VOTER
HOSTS = Who.VOTER | Who.WORKER


@dataclass(frozen=True)
class Rule:
    callers: Who
    changes: bool = True  # False: a second call does no harm where the answer to the first was lost


def _each(callers: Who, names: str, *, changes: bool = True) -> dict[str, Rule]:
    return dict.fromkeys(names.split(), Rule(callers, changes))


# Service -> method. Whatever acts on tasks, volumes or the state of a host is for voters, which ask on behalf of
# operators; a worker needs no more than its session, its certificate, images, and what its own tasks mount.
METHODS: dict[str, dict[str, Rule]] = {
    "fairway.v1.Local": _each(
        LOCAL_ROOT,
        "Initialise Join Leave Status Restore Recover ExamineHost CheckHost "
        "ListOwnImages ReadOwnSpace CollectOwnGarbage",
    ),
    "fairway.v1.Control": {
        **_each(
            OPERATORS,
            """
            GetCluster ListNodes ListTokens PlanApp CheckShipped ListApps ListServices ListTasks Why WatchTasks Logs
            Inspect ReadUsage ListProcesses ListImages InspectImage ReadSpace ListRegistries ListEvents RaftStatus
            Doctor TracePath ReadMetrics GetEncryption ListPolicies TestPolicy ListFiles ListQuotas ListPermissions
            CopyFrom CreateBackup ReadMaintenanceLog ListRoutes ReadTraffic ExportVolume ExplainVolume
            """,
            changes=False,
        ),
        **_each(
            OPERATORS,
            """
            UpdateNode RemoveNode CreateToken RevokeToken DeployApp RemoveApp CreatePart RemovePart ScaleService
            RemoveService TriggerJob RunOnce SteerRollout Exec RestartTasks StopTask SignalTasks RunChaos CopyTo Forward
            ImportVolume LoadImage RemoveImage PullImage TagImage PruneImages CollectGarbage UpdateRegistry
            RemoveRegistry TransferLeadership UpdateEncryption ApplyPolicies RemovePolicy CreateFile
            RemoveFile CreateObject RemoveObject SetQuota RemoveQuota Allow Disallow Rebalance
            StartMaintenance SteerMaintenance SetSchedule RemoveSchedule ChangeVolume
            """,
        ),
    },
    "fairway.v1.Host": {
        **_each(HOSTS, "Session FindLeader RenewCertificate LeaveCluster WriteCopy"),
        **_each(HOSTS, "ReadBlob FindBlobs ReadTaskFiles ReadProxySecrets ListPoints", changes=False),
        **_each(HOSTS, "RenewClaims Promise", changes=False),
        **_each(
            VOTERS,
            """
            ReadRaft Examine ObservePath ReadPolicyCounts ReadMetrics ReadSpace ReadLog ReadUsage ListProcesses CopyFrom
            CompareVolume ReadMaintenanceLog VerifyHost ReadTraffic ExportVolume
            """,
            changes=False,
        ),
        **_each(VOTERS, "LeaderMoved CollectGarbage Exec StopTask SignalTask CopyTo Forward ImportVolume RunProgram"),
        **_each(VOTERS, "HoldFault TakeLayers"),
    },
    "grpc.health.v1.Health": _each(LOCAL_ROOT | OPERATORS | HOSTS, "Check List Watch"),
    "grpc.reflection.v1alpha.ServerReflection": _each(LOCAL_ROOT | OPERATORS, "ServerReflectionInfo"),
}


def rule_of(path: str) -> Rule:
    """Of "/service/method"; nobody may call what is not in the table."""
    _, service, method = path.split("/", 2)
    return METHODS.get(service, {}).get(method, Rule(NOBODY))


def undeclared(service: str, methods: Iterable[str]) -> list[str]:
    """Those of a service's methods that the table lacks."""
    return sorted(set(methods) - METHODS.get(service, {}).keys())
