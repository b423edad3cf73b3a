# mypy: allow-untyped-decorators, disable-error-code="import-not-found,import-untyped"
# Serves the tutorial's web page, which counts its visits in PostgreSQL.
import os
from contextlib import closing

import psycopg2
from flask import Flask

app = Flask(__name__)


@app.get("/")
def index() -> str:
    with closing(psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=3)) as db, db.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS visits (at timestamptz)")
        cursor.execute("INSERT INTO visits VALUES (now())")
        cursor.execute("SELECT count(*) FROM visits")
        db.commit()
        return f"Hello! This is visit {cursor.fetchone()[0]}.\n"
