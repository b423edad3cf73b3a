services:
  proxy:
    image: nginx
    restart: always
    ports: ["8004:80"]
    volumes: ["./default.conf:/etc/nginx/conf.d/default.conf:ro"]
    networks: [front]
    depends_on: [backend]
  backend:
    image: app
    command: gunicorn --bind 0.0.0.0:8000 notes
    restart: always
    expose: [8000]
    networks: [front, back]
    depends_on: [mongo]
  mongo:
    image: mongo
    restart: always
    volumes: ["data:/data/db"]
    expose: [27017]
    networks: [back]
networks:
  front:
  back:
volumes:
  data:
