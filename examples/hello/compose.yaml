# The app of docs/start/tutorial.md. It needs three hosts and the backup target `offsite`.
name: hello
services:
  web:
    build: .
    deploy: {replicas: 2}
    depends_on: {db: {condition: service_healthy}}
    x-fairway:
      secret_environment: {DATABASE_URL: "postgres://postgres:{db-password}@db/postgres"}
      http:
        port: 8000
        routes: [{hosts: app.example.com, tls: letsencrypt}]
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
    driver: image
    x-fairway:
      size: 5g
      filesystem: ext4
      copies: 1
      interval: 10s
      backup: {to: offsite, schedule: "0 3 * * *", keep: {daily: 7, weekly: 4}}
