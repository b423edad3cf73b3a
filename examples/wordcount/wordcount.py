# mypy: allow-untyped-decorators, disable-error-code="import-not-found,import-untyped"
"""A web API that queues texts in PostgreSQL, and the commands `migrate`, `work` and `clean-up`."""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import psycopg2
from flask import Flask, request

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 100_000


@contextmanager
def transaction() -> Iterator[Any]:
    with closing(psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=3)) as db, db.cursor() as cursor:
        yield cursor
        db.commit()


@app.get("/health")
def health() -> str:
    return "ok\n"


@app.post("/texts")
def submit() -> tuple[dict[str, int], int]:
    with transaction() as cursor:
        cursor.execute("INSERT INTO texts (body) VALUES (%s) RETURNING id", [request.form["text"]])
        return {"id": cursor.fetchone()[0]}, 202


@app.get("/texts/<int:text_id>")
def result(text_id: int) -> tuple[dict[str, object], int]:
    with transaction() as cursor:
        cursor.execute("SELECT words FROM texts WHERE id = %s", [text_id])
        row = cursor.fetchone()
    if row is None:
        return {"error": "no such text"}, 404
    return {"words": row[0]}, 200


def migrate() -> None:
    """Applies the new files of `migrations`, all or none."""
    with transaction() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
        for file in sorted(Path(__file__).with_name("migrations").glob("*.sql")):
            cursor.execute("INSERT INTO migrations VALUES (%s) ON CONFLICT DO NOTHING", [file.name])
            if cursor.rowcount:
                print(f"applying {file.name}")
                cursor.execute(file.read_text())


def work() -> None:
    """Counts the words of queued texts. If a worker is stopped halfway, its text stays in the queue."""
    while True:
        with transaction() as cursor:
            cursor.execute("SELECT id, body FROM texts WHERE words IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
            if row := cursor.fetchone():
                text_id, body = row
                cursor.execute("UPDATE texts SET words = %s WHERE id = %s", [len(body.split()), text_id])
        if row is None:
            time.sleep(1)


def clean_up() -> None:
    with transaction() as cursor:
        cursor.execute("DELETE FROM texts WHERE created < now() - interval '7 days'")
        print(f"deleted {cursor.rowcount} texts")


if __name__ == "__main__":
    {"migrate": migrate, "work": work, "clean-up": clean_up}[sys.argv[1]]()
