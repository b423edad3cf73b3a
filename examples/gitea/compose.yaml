# Gitea with PostgreSQL. It needs the backup target `offsite`. See docs/start/examples.md.
name: gitea
services:
  web:
    image: gitea/gitea:1.27
    environment:
      GITEA__server__ROOT_URL: https://git.example.com/
      GITEA__server__DISABLE_SSH: "true"
      GITEA__security__INSTALL_LOCK: "true"
      GITEA__service__DISABLE_REGISTRATION: "true"
      GITEA__database__DB_TYPE: postgres
      GITEA__database__HOST: db:5432
      GITEA__database__NAME: gitea
      GITEA__database__USER: gitea
      GITEA__database__PASSWD__FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["files:/data"]
    depends_on:
      db: {condition: service_healthy}
    healthcheck: {test: [CMD, curl, -fs, "http://127.0.0.1:3000/api/healthz"], interval: 5s, start_period: 2m}
    x-fairway:
      http:
        port: 3000
        routes:
          - {hosts: git.example.com, tls: letsencrypt}
  db:
    image: postgres:17
    environment:
      POSTGRES_USER: gitea
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, gitea], interval: 5s, start_period: 2m}
    x-fairway: {backup: postgres}
secrets:
  db-password: {x-fairway: {generate: true}}
volumes:
  files:
    x-fairway:
      backup: {to: offsite, schedule: "0 3 * * *", keep: {daily: 7, weekly: 4}}
  db:
    x-fairway:
      backup: {to: offsite, schedule: "0 3 * * *", keep: {daily: 7, weekly: 4}}
