"""Confirms each message that it hears, under its own host name."""

import contextlib
import socket
import time

import redis

while True:
    with contextlib.suppress(redis.ConnectionError):
        subscription = redis.Redis("redis").pubsub(ignore_subscribe_messages=True)
        subscription.subscribe("news")
        for message in subscription.listen():
            redis.Redis("redis").sadd(b"heard-" + message["data"], socket.gethostname())
    time.sleep(0.5)
