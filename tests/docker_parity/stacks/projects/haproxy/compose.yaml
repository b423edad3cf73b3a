services:
  haproxy:
    image: haproxy
    restart: always
    ports: ["8005:80"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    depends_on: [web]
  web:
    image: app
    command: gunicorn --bind 0.0.0.0:8000 sessions
    restart: always
    depends_on: [memcached]
  memcached:
    image: memcached
    restart: always
