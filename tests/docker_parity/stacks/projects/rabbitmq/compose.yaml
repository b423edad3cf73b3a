services:
  rabbit:
    image: rabbitmq
    restart: always
    ports: ["5672:5672", "15672:15672"]
    volumes: ["data:/var/lib/rabbitmq"]
volumes:
  data:
