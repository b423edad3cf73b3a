# PostgreSQL on three hosts, which loses no confirmed commit. See docs/reference/postgres-ha.md.
# Apps connect to db:5432 as the user `app`, with the secret `db-password`.
services:
  db:
    build: {context: ., target: postgres}
    init: true
    expose: ["5432"]
    networks: [default, db-etcd]
    volumes: ["db-data:/var/lib/postgresql"]
    shm_size: 1g
    stop_grace_period: 1m
    env_file:
      - {path: backup.env, required: false}
    environment:
      PATRONI_NAME: "db{{.Task.Slot}}"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "{{.Task.Slot}}.db:5432"
      PATRONI_RESTAPI_USERNAME: patroni
      PGBACKREST_STANZA: ${COMPOSE_PROJECT_NAME}
      # These two have an effect only while the database has no data.
      DB_RESTORE_TO: ${DB_RESTORE_TO:-}
      DB_RESTORE_FROM: ${DB_RESTORE_FROM:-${COMPOSE_PROJECT_NAME}}
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
    x-fairway:
      stateful: {order: unordered}
      secret_environment:
        DB_APP_PASSWORD: db-password
        PATRONI_SUPERUSER_PASSWORD: db-admin-password
        PATRONI_REPLICATION_PASSWORD: db-replication-password
        PATRONI_RESTAPI_PASSWORD: db-api-password
      probes:
        start: {tcp: {port: 8008}, failures: 1000}
        live: {http: {port: 8008, path: /liveness}}
        ready: {exec: [ready], interval: 2s, failures: 15}  # so that standbys answer reads during a failover
        primary: {http: {port: 8008, path: /primary}, interval: 250ms, hand_over: [member, hand-over]}
      alerts:
        rules:
          - {name: db-backup-failing, log: "^the backup has failed", count: 2, within: 5m, severity: critical}
          - {name: db-archive-failing, log: "^the log is not archived", within: 1m, severity: critical}
          - {name: db-commits-waiting, log: "^commits are waiting", count: 4, within: 1m, severity: critical}

  db-etcd:
    build: {context: ., target: etcd}
    init: true
    networks: [db-etcd]
    volumes: ["db-locks:/var/lib/etcd"]
    environment:
      ETCD_NAME: "etcd{{.Task.Slot}}"
      ETCD_ADVERTISE_CLIENT_URLS: "http://{{.Task.Slot}}.db-etcd:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://{{.Task.Slot}}.db-etcd:2380"
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
    x-fairway:
      stateful: {order: unordered}
      disruption_budget: {max_unavailable: 1}
      probes:
        ready: {http: {port: 2379, path: /health}, interval: 2s}

networks:
  db-etcd: {internal: true}  # etcd has no passwords, so only db may reach it

volumes:
  db-data:
  db-locks:

secrets:
  db-password: {x-fairway: {generate: true}}
  db-admin-password: {x-fairway: {generate: true}}
  db-replication-password: {x-fairway: {generate: true}}
  db-api-password: {x-fairway: {generate: true}}
