import time

from django.db import connection

while True:
    connection.cursor().execute("insert into orders_order default values")
    time.sleep(1)
