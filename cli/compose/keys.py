"""Maps every Compose key to its shape, which determines how the value is parsed, merged and printed.

https://github.com/compose-spec/compose-spec/blob/main/spec.md

The shapes are defined in shapes.py. Those that end in _SET are printed even if they are false or 0. WORDS is a list of
strings, TEXTS is one without duplicates, and ONE_OR_MORE also accepts a single string.

`short` expands a key's short form, `always` holds defaults that are always printed, `identity` determines which list
items are duplicates, and `replaces` makes a later file replace a value instead of merging with it. `listed` supplies
the value of a name that is given in list form.
"""

from __future__ import annotations

from cli.compose import short_forms
from cli.compose.shapes import (
    ANYTHING,
    DURATION,
    DURATION_SET,
    FLAG,
    FLAG_SET,
    INTEGER,
    INTEGER_SET,
    NUMBER,
    ONE_OR_MORE,
    SIZE,
    TEXTS,
    WORDS,
    Command,
    Converted,
    FilePath,
    HealthTest,
    Listed,
    NamedMapping,
    Pairs,
    Record,
    Text,
    full_text,
    node_of,
)
from cli.compose.short_forms import wrap_under_key
from cli.compose.special_shapes import (
    CPU_TIME,
    PORT_NUMBERS,
    TEXT,
    AddressPools,
    Device,
    DeviceCount,
    DeviceRequest,
    Extension,
    ExternalizableResource,
    ExtraHosts,
    Gpus,
    Logging,
    Mount,
    Ports,
    ProviderOptions,
    Ulimit,
    VolumeOptions,
    env_file_identity,
    file_mode,
    file_target,
    is_remote_context,
    port_identity,
    target_identity,
)
from cli.compose.tree import Node, Place


def _one_of(*choices: str) -> Text:
    return Text(frozenset(choices))


PAIRS = Pairs()
ENVIRONMENT = Pairs(missing=None)
_COMMAND = Command()
_ULIMITS = NamedMapping(
    Ulimit({"single": INTEGER, "soft": INTEGER, "hard": INTEGER}, short=wrap_under_key("single"), replaces=True)
)
_CONTEXT = FilePath(remote=is_remote_context)
_FILE = FilePath()
_MODE = Converted(file_mode)


def _file_mounts(folder: str) -> Listed:
    keys = {"source": TEXT, "target": TEXT, "uid": TEXT, "gid": TEXT, "mode": _MODE}
    return Listed(Record(keys, short=wrap_under_key("source"), replaces=True), identity=file_target(folder))


_HOOK = Record(
    {"command": _COMMAND, "user": TEXT, "privileged": FLAG, "working_dir": TEXT, "environment": ENVIRONMENT},
    always={"command": None},
)

_BUILD = Record(
    {
        "context": _CONTEXT,
        "dockerfile": TEXT,
        "dockerfile_inline": TEXT,
        "entitlements": WORDS,
        "args": ENVIRONMENT,
        "provenance": TEXT,
        "sbom": TEXT,
        "ssh": TEXTS,
        "labels": PAIRS,
        "cache_from": WORDS,
        "cache_to": WORDS,
        "no_cache": FLAG,
        "additional_contexts": Pairs(item_shape=_CONTEXT),
        "pull": FLAG,
        "extra_hosts": ExtraHosts(),
        "isolation": TEXT,
        "network": TEXT,
        "target": TEXT,
        "secrets": _file_mounts(""),
        "shm_size": SIZE,
        "tags": TEXTS,
        "ulimits": _ULIMITS,
        "platforms": WORDS,
        "privileged": FLAG,
    },
    short=wrap_under_key("context"),
)

_UPDATE = Record(
    {
        "parallelism": INTEGER_SET,
        "delay": DURATION,
        "failure_action": TEXT,
        "monitor": DURATION,
        "max_failure_ratio": NUMBER,
        "order": _one_of("start-first", "stop-first"),
    }
)
_DEVICE_REQUEST = DeviceRequest(
    {"capabilities": WORDS, "driver": TEXT, "count": DeviceCount(), "device_ids": WORDS, "options": PAIRS}
)
_DEPLOY = Record(
    {
        "mode": TEXT,
        "replicas": INTEGER_SET,
        "labels": PAIRS,
        "update_config": _UPDATE,
        "rollback_config": _UPDATE,
        "resources": Record(
            {
                "limits": Record({"cpus": NUMBER, "memory": SIZE, "pids": INTEGER}),
                "reservations": Record(
                    {
                        "cpus": NUMBER,
                        "memory": SIZE,
                        "devices": Listed(_DEVICE_REQUEST),
                        "generic_resources": Listed(
                            Record({"discrete_resource_spec": Record({"kind": TEXT, "value": INTEGER_SET})})
                        ),
                    }
                ),
            }
        ),
        "restart_policy": Record(
            {"condition": TEXT, "delay": DURATION_SET, "max_attempts": INTEGER_SET, "window": DURATION_SET}
        ),
        "placement": Record(
            {
                "constraints": WORDS,
                "preferences": Listed(Record({"spread": TEXT})),
                "max_replicas_per_node": INTEGER,
            }
        ),
        "endpoint_mode": TEXT,
    },
    always={"resources": {}, "placement": {}},
)

_RATES = Listed(Record({"path": TEXT, "rate": SIZE}))
_WATCH = Record(
    {
        "path": _FILE,
        "action": _one_of("rebuild", "sync", "restart", "sync+restart", "sync+exec"),
        "target": TEXT,
        "exec": _HOOK,
        "include": ONE_OR_MORE,
        "ignore": ONE_OR_MORE,
        "initial_sync": FLAG,
    },
    always={"exec": {"command": None}},
)


def _started_dependency(place: Place) -> Node:
    return node_of({"condition": "service_started", "required": True}, place)


def _null_node(place: Place) -> Node:
    return Node(None, place)


_CONDITIONS = _one_of("service_started", "service_healthy", "service_completed_successfully")
_MOUNT_TYPES = _one_of("bind", "volume", "tmpfs", "cluster", "npipe", "image")

SERVICE = Record(
    {
        "profiles": TEXTS,
        "annotations": PAIRS,
        "attach": FLAG_SET,
        "build": _BUILD,
        "develop": Record({"watch": Listed(_WATCH)}),
        "blkio_config": Record(
            {
                "weight": INTEGER,
                "weight_device": Listed(Record({"path": TEXT, "weight": INTEGER})),
                "device_read_bps": _RATES,
                "device_read_iops": _RATES,
                "device_write_bps": _RATES,
                "device_write_iops": _RATES,
            }
        ),
        "cap_add": TEXTS,
        "cap_drop": TEXTS,
        "cgroup_parent": TEXT,
        "cgroup": _one_of("host", "private", ""),
        "cpu_count": INTEGER,
        "cpu_percent": NUMBER,
        "cpu_period": CPU_TIME,
        "cpu_quota": CPU_TIME,
        "cpu_rt_period": INTEGER,
        "cpu_rt_runtime": INTEGER,
        "cpus": NUMBER,
        "cpuset": TEXT,
        "cpu_shares": INTEGER,
        "command": _COMMAND,
        "configs": _file_mounts(""),
        "container_name": TEXT,
        "credential_spec": Record({"config": TEXT, "file": TEXT, "registry": TEXT}),
        "depends_on": NamedMapping(
            Record({"condition": _CONDITIONS, "restart": FLAG, "required": FLAG_SET}, always={"required": True}),
            listed=_started_dependency,
        ),
        "deploy": _DEPLOY,
        "device_cgroup_rules": WORDS,
        "devices": Listed(
            Device({"source": TEXT, "target": TEXT, "permissions": TEXT}, short=short_forms.device, replaces=True),
            identity=target_identity,
        ),
        "dns": ONE_OR_MORE,
        "dns_opt": TEXTS,
        "dns_search": ONE_OR_MORE,
        "domainname": TEXT,
        "entrypoint": _COMMAND,
        "provider": Record({"type": TEXT, "options": ProviderOptions()}),
        "environment": ENVIRONMENT,
        "env_file": Listed(
            Record({"path": _FILE, "required": FLAG_SET, "format": TEXT}, short=wrap_under_key("path"), replaces=True),
            accepts_single=True,
            identity=env_file_identity,
        ),
        "expose": TEXTS,
        "extends": Record({"service": TEXT, "file": _FILE}, short=wrap_under_key("service"), required=("service",)),
        "external_links": TEXTS,
        "extra_hosts": ExtraHosts(),
        "group_add": TEXTS,
        "gpus": Gpus(_DEVICE_REQUEST, accepts_single=True),
        "hostname": TEXT,
        "healthcheck": Record(
            {
                "test": HealthTest(),
                "timeout": DURATION_SET,
                "interval": DURATION_SET,
                "retries": INTEGER_SET,
                "start_period": DURATION_SET,
                "start_interval": DURATION_SET,
                "disable": FLAG,
            }
        ),
        "image": TEXT,
        "init": FLAG_SET,
        "ipc": TEXT,
        "isolation": TEXT,
        "labels": PAIRS,
        "label_file": Listed(_FILE, accepts_single=True),
        "links": TEXTS,
        "logging": Logging({"driver": TEXT, "options": PAIRS}),
        "mem_limit": SIZE,
        "mem_reservation": SIZE,
        "memswap_limit": SIZE,
        "mem_swappiness": SIZE,
        "mac_address": TEXT,
        "models": NamedMapping(Record({"endpoint_var": TEXT, "model_var": TEXT}), listed=_null_node),
        "network_mode": TEXT,
        "networks": NamedMapping(
            Record(
                {
                    "aliases": TEXTS,
                    "driver_opts": PAIRS,
                    "gw_priority": INTEGER,
                    "interface_name": TEXT,
                    "ipv4_address": TEXT,
                    "ipv6_address": TEXT,
                    "link_local_ips": TEXTS,
                    "mac_address": TEXT,
                    "priority": INTEGER,
                }
            ),
            listed=_null_node,
        ),
        "oom_kill_disable": FLAG,
        "oom_score_adj": INTEGER,
        "pid": TEXT,
        "pids_limit": INTEGER,
        "platform": TEXT,
        "ports": Ports(
            Record(
                {
                    "name": TEXT,
                    "mode": TEXT,
                    "host_ip": TEXT,
                    "target": PORT_NUMBERS,
                    "published": TEXT,
                    "protocol": TEXT,
                    "app_protocol": TEXT,
                },
                always={"mode": "ingress", "protocol": "tcp"},
                replaces=True,
            ),
            identity=port_identity,
        ),
        "privileged": FLAG,
        "pull_policy": TEXT,
        "pull_refresh_after": TEXT,
        "read_only": FLAG,
        "restart": TEXT,
        "runtime": TEXT,
        "scale": INTEGER_SET,
        "secrets": _file_mounts("/run/secrets"),
        "security_opt": Listed(TEXT, identity=full_text),
        "shm_size": SIZE,
        "stdin_open": FLAG,
        "stop_grace_period": DURATION_SET,
        "stop_signal": TEXT,
        "storage_opt": PAIRS,
        "sysctls": PAIRS,
        "tmpfs": ONE_OR_MORE,
        "tty": FLAG,
        "ulimits": _ULIMITS,
        "use_api_socket": FLAG,
        "user": TEXT,
        "userns_mode": TEXT,
        "uts": TEXT,
        "volumes": Listed(
            Mount(
                {
                    "type": _MOUNT_TYPES,
                    "source": TEXT,
                    "target": TEXT,
                    "read_only": FLAG,
                    "consistency": TEXT,
                    "bind": Record({"selinux": TEXT, "propagation": TEXT, "create_host_path": FLAG, "recursive": TEXT}),
                    "volume": Record({"labels": PAIRS, "nocopy": FLAG, "subpath": TEXT}),
                    "tmpfs": Record({"size": SIZE, "mode": INTEGER}),
                    "image": Record({"subpath": TEXT}),
                },
                short=short_forms.mount,
                replaces=True,
            ),
            identity=target_identity,
        ),
        "volumes_from": TEXTS,
        "working_dir": TEXT,
        "post_start": Listed(_HOOK),
        "pre_stop": Listed(_HOOK),
        "x-fairway": Extension(),
    },
    always={"command": None, "entrypoint": None},
)

_NETWORK = ExternalizableResource(
    {
        "name": TEXT,
        "driver": TEXT,
        "driver_opts": PAIRS,
        "ipam": Record(
            {
                "driver": TEXT,
                "config": AddressPools(
                    Record({"subnet": TEXT, "gateway": TEXT, "ip_range": TEXT, "aux_addresses": PAIRS}),
                ),
                "options": PAIRS,
            }
        ),
        "external": FLAG,
        "internal": FLAG,
        "attachable": FLAG,
        "labels": PAIRS,
        "enable_ipv4": FLAG_SET,
        "enable_ipv6": FLAG_SET,
    },
    always={"ipam": {}},
)
_VOLUME = ExternalizableResource(
    {"name": TEXT, "driver": TEXT, "driver_opts": VolumeOptions(), "external": FLAG, "labels": PAIRS}
)
_CONFIG = ExternalizableResource(
    {
        "name": TEXT,
        "file": _FILE,
        "environment": TEXT,
        "content": TEXT,
        "external": FLAG,
        "labels": PAIRS,
        "driver": TEXT,
        "driver_opts": PAIRS,
        "template_driver": TEXT,
        "x-fairway": Extension(),
    }
)
_MODEL = Record({"name": TEXT, "model": TEXT, "context_size": INTEGER, "runtime_flags": WORDS})
_INCLUDE = Record(
    {"path": ONE_OR_MORE, "project_directory": TEXT, "env_file": ONE_OR_MORE}, short=wrap_under_key("path")
)

PROJECT = Record(
    {
        "version": ANYTHING,
        "name": TEXT,
        "include": Listed(_INCLUDE),
        "services": NamedMapping(SERVICE),
        "networks": NamedMapping(_NETWORK),
        "volumes": NamedMapping(_VOLUME),
        "secrets": NamedMapping(_CONFIG),
        "configs": NamedMapping(_CONFIG),
        "models": NamedMapping(_MODEL),
        "x-fairway": Extension(),
    }
)
