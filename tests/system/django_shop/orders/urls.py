from pathlib import Path

from django.db.migrations.recorder import MigrationRecorder
from django.http import JsonResponse
from django.urls import path

VERSION = Path("version.txt").read_text()


def index(_request):
    return JsonResponse({"version": VERSION, "migrations": MigrationRecorder.Migration.objects.count()})


urlpatterns = [path("", index)]
