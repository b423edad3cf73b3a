"""A Django site whose Celery workers store records in Redis."""

import time
from pathlib import Path

from celery import Celery, signals
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from redis import Redis

STOPPING = Path("/tmp/stopping")
REST_OF_JOB_S = 4

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", TIME_ZONE="UTC")
app = Celery("shop", broker="redis://redis")
application = get_wsgi_application()


@signals.worker_shutting_down.connect
def note_the_stop(**_):
    STOPPING.touch()


@app.task
def store(record):
    Redis("redis").sadd("records", record)


@app.task
def outlast_the_signal(record):
    STOPPING.unlink(missing_ok=True)
    store(f"{record}-begun")
    while not STOPPING.exists():
        time.sleep(0.2)
    time.sleep(REST_OF_JOB_S)
    store(record)


def records(request, task):
    if request.method == "POST":
        task.delay(request.body.decode())
    return HttpResponse(b" ".join(Redis("redis").smembers("records")))


urlpatterns = [path("", records, {"task": store}), path("job", records, {"task": outlast_the_signal})]
