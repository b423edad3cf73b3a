services:
  prometheus:
    image: prometheus
    container_name: prometheus
    restart: unless-stopped
    ports: ["9090:9090"]
    volumes: ["./prometheus:/etc/prometheus", "data:/prometheus"]
  exporter:
    image: node-exporter
    command: [--collector.disable-defaults, --collector.time]
    restart: unless-stopped
    expose: [9100]
volumes:
  data:
