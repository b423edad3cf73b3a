"""Implements `backup target`, `cluster backup`, and `backup verify` and `cluster restore` on restic repositories.

A "target" is a restic repository that is registered in the cluster. A "drill" tests a backup by restoring it into a
scratch volume and starting its service on that.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from pathlib import Path

from cli.commands.volumes.backups import at_unix_ms, connected, follow
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.feature_level import require_level
from cli.printing import humanize, output
from connection.cluster import Cluster
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from connection.transport.call_errors import is_denied
from proto import data_backups_pb2 as messages
from proto.backup_policy_pb2 import BackupPolicy
from proto.control_pb2 import RestoreRequest
from proto.objects_pb2 import Meta
from proto.rules.levels import DATA_SAFETY_LEVEL, RECOVERY_LEVEL
from proto.tenants_api_pb2 import ListTenantsRequest
from spec.problems import Diagnostics, KeyPath
from spec.volumes.backup_policies import POLICY, check_policy, format_retention
from spec.volumes.backups import ACCESS_BYTES_MAX, access_problems, location_of

CREATE_SECONDS_MAX = 900.0
TRANSFER_SECONDS_MAX = 7 * 86_400.0
_VALUE = re.compile(r"""(?:\s*(?P<quote>['"])(?P<quoted>.*?)(?P=quote)|(?P<plain>.*?))(?P<comment>\s+#.*)?""")
_AMBIGUOUS_COMMENT = (
    "move the comment after the password to a line of its own. Fairway 0.7 took it for part of the password; for a "
    "repository that it created from this file, put all that follows the = into a --password-file"
)


def _read_text(operation: str, name: str) -> str:
    if not name:
        return ""
    try:
        with sys.stdin.buffer if name == "-" else Path(name).open("rb") as file:
            return file.read(ACCESS_BYTES_MAX + 1).decode("utf-8-sig").replace("\r\n", "\n")
    except OSError as error:
        raise CommandFailed(operation, f"{name}: {error.strerror or error}") from error
    except UnicodeDecodeError:
        raise CommandFailed(operation, f"{name} is not UTF-8 text") from None


def _variables(operation: str, name: str) -> dict[str, str]:
    """Parses an env file.

    Credentials may contain $ and #, so values are taken literally. Only surrounding quotes and a comment that follows
    whitespace are removed.
    """
    variables = {}
    for number, line in enumerate(map(str.strip, _read_text(operation, name).split("\n")), 1):
        if line and not line.startswith("#"):
            key, equals, value = line.removeprefix("export ").partition("=")
            if not equals or not (key := key.strip()).isidentifier():
                raise CommandFailed(operation, f"{name}, line {number}: write it like NAME=value", EXIT_USAGE)
            match = _VALUE.fullmatch(value)
            assert match is not None
            if match["comment"] and key == "RESTIC_PASSWORD":
                raise CommandFailed(operation, f"{name}, line {number}: {_AMBIGUOUS_COMMENT}", EXIT_USAGE)
            variables[key] = match["quoted"] if match["quote"] else match["plain"].strip()
    return variables


def _access(options: argparse.Namespace, operation: str) -> messages.BackupAccess:
    """Builds the repository's access settings. As with restic, the env file may supply the repository and password."""
    variables = _variables(operation, options.env_file)
    repository = variables.pop("RESTIC_REPOSITORY", "")
    password = variables.pop("RESTIC_PASSWORD", "")
    access = messages.BackupAccess(
        repository=(options.repository or repository).removeprefix("local:"),
        password=(_read_text(operation, options.password_file) or password).strip(),
        environment=variables,
        options=options.option,
        ca_pem=_read_text(operation, options.ca_file),
        ssh_key=_read_text(operation, options.ssh_key_file),
        known_hosts=_read_text(operation, options.known_hosts_file),
    )
    if not access.repository or not (access.password or options.password_file):
        raise CommandFailed(operation, "--repository and --password-file are needed", EXIT_USAGE)
    if problems := [*access_problems(access)]:
        raise CommandFailed(operation, "; ".join(problems), EXIT_USAGE)
    return access


def create(options: argparse.Namespace) -> int:
    operation = f"create the backup target {options.name}"
    request = messages.SetBackupTargetRequest(
        name=options.name, access=_access(options, operation), tenants=options.for_tenant, replace=options.replace
    )
    if (duration := options.purge_hidden_after) == "never":
        request.purge_hidden_after_ms = 0
    elif duration:
        request.purge_hidden_after_ms = option_duration_ms("--purge-hidden-after", duration, needs_unit=True)
    cluster = connected(options, operation)
    if request.purge_hidden_after_ms:
        require_level(cluster, operation, DATA_SAFETY_LEVEL, "purges of hidden versions")
    reply = cluster.ask(operation).SetBackupTarget(request, timeout=CREATE_SECONDS_MAX)
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_json(output.plain(reply))
        return EXIT_OK
    repository_state = "new" if reply.initialised else "existing"
    print(f"The target {options.name} uses the {repository_state} repository {reply.target.location}.")
    print("Keep its password and credentials outside the cluster: without them, nothing can be restored.")
    if not reply.target.HasField("policy"):
        print(f"To back up the cluster's state and images there: fairway cluster backup --to {options.name}")
    return EXIT_OK


def change_password(options: argparse.Namespace) -> int:
    operation = f"change the password of the backup target {options.name}"
    access = messages.BackupAccess(password=_read_text(operation, options.password_file).strip())
    require_level(cluster := connect(options), operation, RECOVERY_LEVEL, "changes of a target's password")
    request = messages.SetBackupTargetRequest(name=options.name, access=access, only_password=True)
    reply = cluster.ask(operation).SetBackupTarget(request, timeout=CREATE_SECONDS_MAX)
    for warning in reply.warnings:
        output.warn(warning)
    print(f"The target {options.name} has the new password. Keep the old one to restore earlier states of the cluster.")
    return EXIT_FAILED if reply.target.old_key_ids else EXIT_OK  # fails if the old password's restic keys remain


def ls(options: argparse.Namespace) -> int:
    operation = "list backup targets"
    now = time.time_ns() // 1_000_000
    cluster = connected(options, operation)
    try:
        targets = list(cluster.read(operation).ListBackupTargets(messages.ListBackupTargetsRequest()).targets)
    except CommandFailed as failure:
        if not is_denied(failure.__cause__):
            raise
        return _ls_names(options, cluster, operation)

    def row(target: messages.BackupTarget) -> tuple[str, ...]:
        policy = target.policy
        status = target.status
        return (
            target.meta.name,
            target.location,
            ", ".join(target.tenants) or "-",
            f"{policy.cron} ({format_retention(policy.keep)})" if policy.cron else "-",
            f"{humanize.age(status.good.snapshot.unix_ms, now)} ago" if status.HasField("good") else "-",
            f"{humanize.age(target.verification.unix_ms, now)} ago" if target.verification.unix_ms else "-",
            status.failure or target.retention_problem or "".join(target.verification.failures[:1]),
        )

    headings = ("TARGET", "REPOSITORY", "TENANTS", "CLUSTER SCHEDULE", "CLUSTER BACKUP", "VERIFIED", "MESSAGE")
    return output.print_list(options, targets, lambda target: target.meta.name, headings, row)


def _ls_names(options: argparse.Namespace, cluster: Cluster, operation: str) -> int:
    """Lists what non-admins may see: the names of the targets that their tenants can use."""
    targets: dict[str, messages.BackupTarget] = {}
    for view in cluster.read(operation).ListTenants(ListTenantsRequest(name=cluster.tenant)).tenants:
        for name in view.tenant.backup_targets:
            targets.setdefault(name, messages.BackupTarget(meta=Meta(name=name))).tenants.append(view.tenant.meta.name)
    return output.print_list(
        options,
        [targets[name] for name in sorted(targets)],
        lambda target: target.meta.name,
        ("TARGET", "TENANTS"),
        lambda target: (target.meta.name, ", ".join(target.tenants)),
    )


def remove(options: argparse.Namespace) -> int:
    operation = f"remove the backup target {options.name}"
    connected(options, operation).ask(operation).RemoveBackupTarget(
        messages.RemoveBackupTargetRequest(name=options.name)
    )
    print(options.name)
    return EXIT_OK


def back_up_cluster(options: argparse.Namespace) -> int:
    operation = f"back up the cluster to {options.to}"
    policy = BackupPolicy()
    key_path = KeyPath(Diagnostics())
    retention = dict(rule.strip().partition("=")[::2] for rule in options.keep.split(",")) if options.keep else None
    settings = {"to": options.to, "schedule": options.schedule, "time_zone": options.time_zone, "keep": retention}
    POLICY.read({key: value for key, value in settings.items() if value}, policy, key_path)
    check_policy(policy, key_path)
    if key_path.findings.problems:
        raise CommandFailed(operation, "; ".join(map(str, key_path.findings.problems)), EXIT_USAGE)
    cluster = connected(options, operation)
    request = messages.BackUpClusterRequest(policy=policy, stop=options.stop, accept_older=options.accept_older)
    reply = cluster.ask(operation).BackUpCluster(request)
    if options.stop and options.output != "json":
        print(f"The cluster's state is no longer backed up to {options.to}.")
    return follow(cluster, options, operation, reply)


def verify(options: argparse.Namespace) -> int:
    scope = f" of {options.volume}" if options.volume else f" at {options.target}" * bool(options.target)
    operation = f"verify the backups{scope}"
    replies: list[messages.VerifyBackupsReply] = []
    if options.drill and options.all_data:
        raise CommandFailed(operation, "--all-data is not for --drill", EXIT_USAGE)
    if options.volume and options.target and not options.drill:
        raise CommandFailed(operation, "without --drill, name either a volume or a target", EXIT_USAGE)
    request = messages.VerifyBackupsRequest(target=options.target, all_data=options.all_data)
    request.drill = options.drill
    request.volume = options.volume
    cluster = connected(options, operation)
    if options.drill:
        require_level(cluster, operation, RECOVERY_LEVEL, "drills")
    elif not options.target:
        require_level(cluster, operation, DATA_SAFETY_LEVEL, "verifications of several targets")
    for reply in cluster.stream(operation, lambda control: control.VerifyBackups(request)):
        replies.append(reply)
        if options.output != "json":
            verdict = "FAILED" if reply.failed else "note" if reply.note else "ok"
            place = f" (at {reply.target})" * bool(reply.target and not options.target)
            print(f"{verdict:<7}{reply.subject}: {reply.message}{place}", flush=True)
    if options.output == "json":
        output.print_json([*map(output.plain, replies)])
    return EXIT_FAILED if any(result.failed for result in replies) else EXIT_OK


def restore_source(options: argparse.Namespace) -> tuple[RestoreRequest, str]:
    """Returns the first request of `fairway cluster restore`, and a display name for the backup's source."""
    operation = "restore a cluster"
    names = ("repository", "password_file", "env_file", "ca_file", "ssh_key_file", "known_hosts_file", "option")
    has_repository_options = any(getattr(options, name) for name in (*names, "at", "cluster"))
    if bool(options.file) == bool(has_repository_options) or (options.file and not options.passphrase_file):
        raise CommandFailed(
            operation, "name a file and --passphrase-file, or --repository and --password-file", EXIT_USAGE
        )
    if options.file:
        return RestoreRequest(), options.file
    access = _access(options, operation)
    request = RestoreRequest(source=access, at_unix_ms=at_unix_ms(options), cluster=options.cluster)
    request.earlier_password = _read_text(operation, options.passphrase_file).strip()
    return request, location_of(access.repository)
