"""`fairway allow address`: which floating addresses a file may take."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.node.errors import Kind, Refused
from proto import control_pb2 as control
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.permissions import allow, make_strict

ADDRESS = "198.51.100.77"
COMMAND = f"fairway allow address {ADDRESS} --app shop/web"


def floating(*addresses: str) -> control.AppSpec:
    return app_spec(web=service_spec(floating_addresses=addresses or [ADDRESS]))


def warns(model: ClusterModel) -> bool:
    return any(COMMAND in each for each in model.deploy(floating()).warnings)


def test_a_cluster_without_a_limit_warns_until_the_address_is_allowed() -> None:
    model = ClusterModel()
    assert warns(model)
    allow(model, kind="KIND_ADDRESS", value=ADDRESS)
    assert not warns(model)


@pytest.mark.parametrize("strict", [True, False])
def test_with_a_limit_only_new_addresses_are_refused(strict: bool) -> None:
    model = ClusterModel()
    model.deploy(floating())
    if strict:
        make_strict(model)
    else:
        allow(model, kind="KIND_ADDRESS", limit=True)
    assert warns(model)
    with pytest.raises(Refused, match=r"fairway allow address 198\.51\.100\.1 --app shop/web") as refused:
        model.deploy(floating(ADDRESS, "198.51.100.1"))
    assert refused.value.kind == Kind.DENIED


@pytest.mark.parametrize(
    ("permission", "address", "allowed"),
    [
        ({"value": "198.51.100.64/26"}, ADDRESS, True),
        ({"value": "198.51.100.64/26"}, "198.51.100.1", False),
        ({"value": "198.51.100.64/26", "app": "shop", "service": "web"}, ADDRESS, True),
        ({"value": "198.51.100.64/26", "app": "shop", "service": "db"}, ADDRESS, False),
        ({"value": "198.51.100.64/26", "app": "blog"}, ADDRESS, False),
        ({"value": "2001:DB8::/64"}, "2001:db8::7", True),
        ({"value": "0.0.0.0/0"}, "2001:db8::7", False),
    ],
)
def test_a_permission_covers_its_range_for_its_app(permission: dict[str, Any], address: str, allowed: bool) -> None:
    model = ClusterModel()
    make_strict(model)
    allow(model, kind="KIND_ADDRESS", **permission)
    if allowed:
        model.deploy(floating(address))
    else:
        with pytest.raises(Refused, match="fairway allow address"):
            model.deploy(floating(address))


@pytest.mark.parametrize(
    ("value", "node", "said"),
    [
        ("router", "", "must be an address or a range"),
        ("198.51.100.77/24", "", "must be an address or a range"),
        ("fe80::1%eth0", "", "must be an address or a range"),
        (ADDRESS, "host-1", "leave out --host"),
    ],
)
def test_what_cannot_be_allowed(value: str, node: str, said: str) -> None:
    with pytest.raises(Refused, match=said):
        allow(ClusterModel(), node, kind="KIND_ADDRESS", value=value)
