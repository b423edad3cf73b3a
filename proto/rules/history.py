"""Lists the metrics of which the cluster keeps a history, and their units, by the kind of object measured."""

from __future__ import annotations

from proto import history_pb2 as history

_BASE_UNITS = {"cpu": "cores", "memory": "bytes", "network_in": "bytes/s", "network_out": "bytes/s"}
_TASK_UNITS = {**_BASE_UNITS, "disk_read": "bytes/s", "disk_write": "bytes/s"}
UNITS: dict[int, dict[str, str]] = {
    history.HISTORY_KIND_SERVICE: {**_TASK_UNITS, "tasks": ""},
    history.HISTORY_KIND_SLOT: _TASK_UNITS,  # one replica of a service, across the tasks that replace each other
    history.HISTORY_KIND_HOST: {**_TASK_UNITS, "disk_full": "ratio"},
    history.HISTORY_KIND_ROUTE: {"requests": "1/s", "errors": "1/s"},
    history.HISTORY_KIND_VOLUME: {"used": "bytes"},
}
