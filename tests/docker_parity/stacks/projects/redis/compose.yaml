# Its data are in the image's anonymous volume, and it saves them only when it stops in good order.
services:
  redis:
    image: redis
    restart: always
    ports: ["127.0.0.1:6379:6379"]
