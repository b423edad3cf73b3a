"""Images of tenants and of single apps."""

from __future__ import annotations

from tests.simulated.access.accounts import Holder, add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

APP = "name: {name}\nservices:\n  web: {{image: 'web:1', pull_policy: never}}\n"


def member(cluster: Cluster, tenant: str) -> Holder:
    add_tenant(cluster, tenant)
    return add_account(cluster, f"{tenant}-dev", grant("developer", tenant))


def load(who: Holder, version: str, name: str = "web:1") -> str:
    """Returns the manifest digest."""
    archive = write_archive(who.cluster.folder / "image.tar", name, version)
    return str(who.json("image", "load", str(archive))[0]["manifest_digest"])


def deployed(who: Holder, app: str = "shop") -> str:
    """Deploys web:1 and returns the digest that the task runs."""
    who.deploy(APP.format(name=app))
    (task,) = who.json("ps", f"{app}/web")
    return str(task["image_digest"])


def test_two_tenants_have_one_name_for_different_content(cluster: Cluster) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    of_red, of_blue = load(red, "red"), load(blue, "blue")
    assert of_red != of_blue
    assert (deployed(red), deployed(blue)) == (of_red, of_blue)
    assert cluster.json("image", "ls") == []
