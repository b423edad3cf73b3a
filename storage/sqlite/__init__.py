"""Copies and recovers the SQLite databases of tasks.

A database's *logs* are its write-ahead log (`NAME-wal`) and its rollback journal (`NAME-journal`). Its *sidecars* are
those and the index of the write-ahead log (`NAME-shm`). A database is whole only with its own logs, and is damaged by
those of another state. Formats and locks: https://sqlite.org/fileformat2.html and https://sqlite.org/walformat.html.
"""
