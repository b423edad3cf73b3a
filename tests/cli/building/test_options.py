"""Each key of a `build` section reaches a builder that knows it, or is refused by name."""

from __future__ import annotations

from typing import Any

import pytest

from cli.building.builders import Builder, Kind
from cli.building.options import BuildReferences, NotSupported, options_of
from cli.compose.keys import _BUILD

AROUND = BuildReferences({"token": ("src", "/token"), "key": ("env", "KEY")}, {"base": "shop-base"})
ONE_OF_EACH: dict[str, tuple[Any, list[str]]] = {
    "args": ({"A": "1", "B": None}, ["--build-arg", "A=1", "--build-arg", "B"]),
    "target": ("t", ["--target", "t"]),
    "labels": ({"a": "b"}, ["--label", "a=b"]),
    "no_cache": (True, ["--no-cache"]),
    "network": ("host", ["--network", "host"]),
    "extra_hosts": (["db=10.0.0.1"], ["--add-host", "db:10.0.0.1"]),
    "shm_size": ("1024", ["--shm-size", "1024"]),
    "ulimits": (
        {"nproc": 5, "nofile": {"soft": 1, "hard": 2}},
        ["--ulimit", "nproc=5", "--ulimit", "nofile=1:2"],
    ),
    "cache_from": (["example/a"], ["--cache-from", "example/a"]),
    "cache_to": (["example/a"], ["--cache-to", "example/a"]),
    "ssh": (["default"], ["--ssh", "default"]),
    "secrets": (
        [{"source": "token"}, {"source": "key", "target": "other"}],
        ["--secret", "id=token,src=/token", "--secret", "id=other,env=KEY"],
    ),
    "isolation": ("chroot", ["--isolation", "chroot"]),
    "entitlements": (["network.host"], ["--allow", "network.host"]),
    "provenance": ("false", ["--provenance=false"]),
    "sbom": ("true", ["--sbom=true"]),
}
UNKNOWN = {
    Kind.BUILDX: {"isolation", "privileged"},
    Kind.DOCKER: {
        "additional_contexts",
        "cache_to",
        "entitlements",
        "privileged",
        "provenance",
        "sbom",
        "secrets",
        "ssh",
    },
    Kind.PODMAN: {"entitlements", "privileged", "provenance", "sbom"},
    Kind.BUILDAH: {"entitlements", "privileged", "provenance", "sbom"},
}


def options(kind: Kind, **section: Any) -> list[str]:
    return options_of(Builder(kind, kind.value), {"context": "/src", **section}, AROUND)


@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("key", ONE_OF_EACH)
def test_each_key_is_an_option_or_refused(kind: Kind, key: str) -> None:
    value, expected = ONE_OF_EACH[key]
    if key not in UNKNOWN[kind]:
        assert options(kind, **{key: value})[: len(expected)] == expected
        return
    with pytest.raises(NotSupported) as refused:
        options(kind, **{key: value})
    assert refused.value.key == key and kind.value in str(refused.value)


@pytest.mark.parametrize("kind", Kind)
def test_every_key_of_compose_is_known(kind: Kind) -> None:
    values = {key: value for key, (value, _) in ONE_OF_EACH.items()}
    values |= {"additional_contexts": {"base": "/base"}, "privileged": True, "platforms": ["linux/amd64"]}
    values |= {"dockerfile": "D", "dockerfile_inline": "FROM x", "tags": ["a:1"], "pull": True}
    assert values.keys() | {"context"} == _BUILD.keys.keys()
    for key in values.keys() - UNKNOWN[kind]:
        options(kind, **{key: values[key]})


def test_a_service_can_be_built_upon() -> None:
    contexts = {"base": "service:base", "more": "/more"}
    assert options(Kind.BUILDX, additional_contexts=contexts) == [
        *["--build-context", "base=docker-image://shop-base", "--build-context", "more=/more"]
    ]
    assert "base=container-image://shop-base" in options(Kind.BUILDAH, additional_contexts=contexts)


def test_the_dockerfile_is_looked_for_in_the_context() -> None:
    assert options(Kind.DOCKER, dockerfile="D") == ["--file", "/src/D"]
    assert options(Kind.DOCKER, dockerfile="/else/D") == ["--file", "/else/D"]
    assert options(Kind.DOCKER, context="https://example.com/a.git", dockerfile="D") == ["--file", "D"]
    assert options(Kind.DOCKER, dockerfile_inline="FROM scratch") == ["--file", "-"]


def test_caches_of_buildkit_are_refused_elsewhere() -> None:
    assert options(Kind.BUILDAH, cache_from=["type=registry,ref=a/b"])[:2] == ["--cache-from", "a/b"]
    with pytest.raises(NotSupported, match="type=gha"):
        options(Kind.BUILDAH, cache_from=["type=gha"])


def test_a_secret_of_the_cluster_cannot_be_used() -> None:
    with pytest.raises(NotSupported, match="other"):
        options(Kind.BUILDX, secrets=[{"source": "other"}])
