"""A site that stores records in Memcached."""

from pymemcache import Client


def application(request, respond):
    cache = Client("memcached", connect_timeout=5, timeout=5)
    if record := request["wsgi.input"].read():
        cache.add("records", b"")
        cache.append("records", b" " + record)
    respond("200 OK", [])
    return [cache.get("records", b"")]
