name: shop
x-fairway: {on_failure: rollback}

x-django: &django
  build: .
  init: true
  environment: {STAGE: production, DJANGO_SETTINGS_MODULE: settings}

services:
  db:
    image: postgres:15
    command:
      - sh
      - -c
      - >-
        [ -d "$$PGDATA" ] || { initdb -U shop -A scram-sha-256 --pwfile /run/secrets/db &&
        echo "host all all all scram-sha-256" >> "$$PGDATA/pg_hba.conf"; } &&
        exec postgres -h '*' -k /tmp
    secrets: [db]
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 60s}
    stop_signal: SIGINT
  migrate:
    <<: *django
    command: [python3, manage.py, migrate]
    restart: "no"
    depends_on: {db: {condition: service_healthy}}
    secrets: [db]
  worker:
    <<: *django
    command: [python3, manage.py, shell, -c, "import orders.worker"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    secrets: [db]
  web:
    <<: *django
    command: [python3, -m, gunicorn, --preload, --threads=4, --bind=0.0.0.0:8000, wsgi]
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8000/"], interval: 1s, start_period: 60s}
    deploy: {replicas: 2}
    x-fairway:
      secret_environment: {DB_PASSWORD: db}
      http: {port: 8000, routes: [{path: /}]}

volumes:
  data: {}

secrets:
  db: {x-fairway: {generate: true}}
