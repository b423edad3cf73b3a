import os
import sys

from django.core.wsgi import get_wsgi_application

application = get_wsgi_application()

from orders.urls import VERSION  # noqa: E402

if f"breaks in {os.environ['STAGE']}" == VERSION:
    sys.exit(3)
