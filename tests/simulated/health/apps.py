"""Builds small Compose files for the tests of problems and alerts."""

from __future__ import annotations

import json
from typing import Any

BASE = {"image": "static-web:1", "init": True}
NOWHERE = {"placement": {"constraints": ["node.labels.gpu == yes"]}}


def app(name: str = "shop", volumes: Any = None, **services: dict[str, Any]) -> str:
    described = {key: BASE | each for key, each in services.items()}
    return json.dumps({"name": name, "services": described, "volumes": volumes or {}})


def runs(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **more}


def rules(*each: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"x-fairway": {"alerts": {"rules": list(each), **more}}}


def pinned_to(host: str) -> dict[str, Any]:
    return {"deploy": {"placement": {"constraints": [f"node.hostname == {host}"]}}}
