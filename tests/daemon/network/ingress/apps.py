"""Apps with routes, for a modelled cluster."""

from __future__ import annotations

from tests.spec.reading import read


def app_with(*routes, name="shop", tenant="", keys=None, **http):
    own = {"http": {"port": 8000, "routes": list(routes), **http}}
    app, problems = read(
        {
            "name": name,
            "services": {"web": {"image": "web:1", "networks": {"default": None}, "x-fairway": own, **(keys or {})}},
        }
    )
    assert not problems
    app.tenant = tenant
    return app
