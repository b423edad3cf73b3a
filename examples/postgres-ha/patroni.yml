scope: db
etcd3:
  hosts: [1.db-etcd:2379, 2.db-etcd:2379, 3.db-etcd:2379]
restapi:
  listen: 0.0.0.0:8008
log:
  deduplicate_heartbeat_logs: true

bootstrap:
  initdb: [data-checksums, {encoding: UTF8}, {locale: en_US.utf8}]  # as in the official image
  post_bootstrap: member create-app
  # Each member copies these to etcd when it starts, and so undoes what `patronictl edit-config` has changed.
  dcs:
    # A commit is confirmed only when a standby has it on disk, and only that standby may take over.
    synchronous_mode: true
    synchronous_mode_strict: true
    # The primary's lock expires 12 to 20 s after its host has failed. Patroni allows no shorter ttl.
    ttl: 20
    loop_wait: 8
    retry_timeout: 6
    failsafe_mode: true  # the primary stays while etcd is down, if it reaches both standbys
    member_slots_ttl: 7d
    # A logical replication slot follows the primary only if it is listed here. It also needs `wal_level: logical` below.
    # slots: {changes: {type: logical, database: app, plugin: pgoutput}}

postgresql:
  listen: "*:5432"
  data_dir: /var/lib/postgresql/data
  pgpass: /dev/shm/pgpass
  use_unix_socket: true
  use_pg_rewind: true
  remove_data_directory_on_rewind_failure: true  # it is copied from the primary, which has every commit
  basebackup: [{checkpoint: fast}]
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba:
    - local all postgres peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  parameters:
    max_connections: 100
    shared_buffers: 256MB
    unix_socket_directories: /var/run/postgresql
    # With backups, at most the last minute is missing from the archive.
    archive_mode: "on"
    archive_command: test -z "$PGBACKREST_REPO1_PATH" || pgbackrest archive-push %p
    archive_timeout: 60s
    max_slot_wal_keep_size: 8GB  # for a standby that is down
    wal_sender_timeout: 5s  # commits wait this long for a standby whose host has failed
    wal_receiver_timeout: 10s
    wal_receiver_status_interval: 1s
    wal_retrieve_retry_interval: 200ms
    tcp_keepalives_idle: 60  # ends the sessions of clients whose host has failed
    tcp_keepalives_interval: 10
