# A web API with a migration, a background worker and a nightly job. It needs the backup target `offsite`.
# See docs/start/examples.md.
name: wordcount
x-fairway: {on_failure: rollback}

x-code: &code
  build: .
  init: true
  depends_on: {migrate: {condition: service_completed_successfully}}
  x-fairway: &database
    secret_environment: {DATABASE_URL: "postgres://postgres:{db-password}@db/postgres"}

services:
  migrate:
    <<: *code
    command: [python, wordcount.py, migrate]
    restart: "no"
    depends_on: {db: {condition: service_healthy}}

  web:
    <<: *code
    deploy: {replicas: 2}
    x-fairway:
      <<: *database
      probes:
        ready: {http: {port: 8000, path: /health}}
      http:
        port: 8000
        routes: [{hosts: words.example.com, tls: letsencrypt}]

  worker:
    <<: *code
    command: [python, wordcount.py, work]

  clean-up:
    <<: *code
    command: [python, wordcount.py, clean-up]
    deploy: {mode: replicated-job}
    x-fairway:
      <<: *database
      schedule: {cron: "0 2 * * *"}

  db:
    image: postgres:17
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 5s, start_period: 2m}
    x-fairway:
      secret_environment: {POSTGRES_PASSWORD: db-password}
      backup: postgres

secrets:
  db-password: {x-fairway: {generate: true}}

volumes:
  data:
    x-fairway:
      backup: {to: offsite, schedule: "0 3 * * *", keep: {daily: 7, weekly: 4}}
