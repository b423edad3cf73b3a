"""Several clusters in one simulation."""

from __future__ import annotations

from collections.abc import Callable

from tests.simulated.world.regions import World

APP = "name: shop\nservices:\n  web: {image: 'static-web:1'}\n"


def test_clusters_are_independent(make_world: Callable[..., World]) -> None:
    world = make_world(eu=2, us=1)
    assert world["eu"].fairway("node", "ls", "-q").stdout.split() == ["eu-1", "eu-2"]
    world.go_dark("eu")
    world["us"].load_image()
    world["us"].deploy(APP)
    world["eu"].make_whole()
    assert (len(world["eu"].tasks("shop/web")), len(world["us"].serving("shop/web"))) == (0, 1)
