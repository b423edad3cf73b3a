services:
  app:
    image: php
    restart: always
    volumes: ["html:/var/www/html:z"]
  web:
    image: nginx
    restart: always
    ports: ["8001:80"]
    volumes: ["./default.conf:/etc/nginx/conf.d/default.conf:ro", "html:/var/www/html:z,ro"]
    depends_on: [app]
volumes:
  html:
