services:
  db:
    image: postgres
    restart: always
    shm_size: 128mb
    environment: {POSTGRES_PASSWORD: secret, POSTGRES_DB: shop}
    volumes: ["data:/var/lib/postgresql/data", "./dump.sql:/docker-entrypoint-initdb.d/dump.sql:ro"]
    healthcheck: {test: "pg_isready -h 127.0.0.1 -U postgres", interval: 3s, timeout: 5s, retries: 5}
  # With a port of its own, the database would not be checked before it listens.
  proxy:
    image: haproxy
    restart: always
    ports: ["5432:5432"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    depends_on: [db]
volumes:
  data:
