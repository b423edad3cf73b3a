import os
from pathlib import Path

SECRET_KEY = os.environ.get("DB_PASSWORD") or Path("/run/secrets/db").read_text()
DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "postgres", "USER": "shop"}

ALLOWED_HOSTS = ["*"]
DATABASES = {"default": {**DATABASE, "PASSWORD": SECRET_KEY, "CONN_MAX_AGE": None}}
INSTALLED_APPS = ["orders"]
ROOT_URLCONF = "orders.urls"
TIME_ZONE = "UTC"
USE_I18N = False
