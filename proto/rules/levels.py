"""Defines the feature levels. raft/features.py explains when a change needs a new one."""

from __future__ import annotations

WORKLOADS_LEVEL = 2  # new service kinds, which an older leader would run continuously; secrets and configs
COMPOSE_LEVEL = 3  # project files that are uploaded with a deploy, more Compose keys
STORAGE_LEVEL = 4  # drivers, claims and copies of volumes
DATA_LEVEL = 5  # hosts know which volumes have held data, and promise each other not to take one over
ACCESS_LEVEL = 6  # accounts, isolated tenants, the audit log, rotation of the CA and the cluster key
MONITORING_LEVEL = 7  # alerts and their receivers, summaries of the history, new keys of routes, partial views
SITES_LEVEL = 8  # public addresses, zones that may be cut off, the address of the cluster, regions, backups
ISOLATION_LEVEL = 9  # faults of single objects, tasks that refer to a revision, quotas of stored bytes
RECOVERY_LEVEL = 9  # histories and rehearsals, verified targets, dumps with files, drills
RELEASES_LEVEL = 10  # releases of apps, previews, sealed variables, secrets as variables
PRIMARY_LEVEL = 11  # primary probes
TRACKING_LEVEL = 12  # copies of ext4 images
SLOT_RUNS_LEVEL = 12  # one-off tasks on the volumes of a chosen slot
TRASH_LEVEL = 13  # the trash, anonymous volumes in the store, the age of data
LIFE_CYCLE_LEVEL = 14  # host names of slots, silent ports, stopped services
LAYER_LEVEL = 15  # writable layers that pass from task to task
ORDER_LEVEL = 16  # the order of a release, held schedules, grants for previews
STALL_LEVEL = 17  # lost tasks that stay until they are replaced, tasks that start without a leader
PATCHING_LEVEL = 18  # built-in patching, the wanted build of a cluster
FEATURE_LEVEL = 18
