name: shop
x-task: &task {restart: always, init: true, stop_grace_period: 5s}
services:
  # Its data are in the anonymous volume of its image.
  redis:
    <<: *task
    image: redis
    command: redis-server --appendonly yes
    ports: ["6379:6379"]
  db:
    <<: *task
    image: postgres
    environment: {POSTGRES_PASSWORD: secret, POSTGRES_DB: shop}
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data", "./tables.sql:/docker-entrypoint-initdb.d/tables.sql:ro"]
  web:
    <<: *task
    image: app
    command: [sh, -c, "sleep ${WEB_START_S}; exec gunicorn --bind 0.0.0.0:8000 --timeout 0 shop"]
    ports: ["8000:8000"]
  worker:
    <<: *task
    image: app
    command: celery -A shop worker --concurrency 1
    depends_on: [redis]
  # Every host has two clients that keep one connection, have no timeouts, and reconnect only after an error.
  subscriber:
    <<: *task
    image: app
    command: python3 /subscriber.py
    volumes: ["./subscriber.py:/subscriber.py:ro"]
    depends_on: [redis]
    deploy: {mode: global}
  reader:
    <<: *task
    image: postgres
    entrypoint: [sh, -c, "while sleep 0.5; do psql -h db -U postgres -v name=$$(hostname) -f /reader.sql shop >/dev/null; done"]
    environment: {PGPASSWORD: secret}
    volumes: ["./reader.sql:/reader.sql:ro"]
    depends_on: [db]
    deploy: {mode: global}
volumes:
  data:
