services:
  gitea:
    image: gitea
    restart: always
    volumes: ["data:/var/lib/gitea", "config:/etc/gitea"]
    ports: ["3000:3000", "2222:2222"]
    depends_on: [db]
  db:
    image: postgres
    restart: always
    environment: [POSTGRES_USER=gitea, POSTGRES_PASSWORD=secret, POSTGRES_DB=gitea]
    volumes: ["db_data:/var/lib/postgresql/data"]
    expose: [5432]
volumes:
  config:
  data:
  db_data:
