x-app: &app
  image: app
  restart: unless-stopped
  depends_on:
    redis: {condition: service_healthy}
services:
  web:
    <<: *app
    command: gunicorn --bind 0.0.0.0:8000 shop
    ports: ["8002:8000"]
  worker:
    <<: *app
    command: celery -A shop worker --concurrency 2
    stop_grace_period: 1m
  redis:
    image: redis
    command: redis-server --appendonly yes
    restart: unless-stopped
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 5s, timeout: 5s, retries: 5}
volumes:
  data:
