"""nginx is recognised by its image or its command."""

from __future__ import annotations

import pytest

from proto.objects_pb2 import ContainerSpec, StringList
from spec.nginx import names_nginx, starts_nginx


@pytest.mark.parametrize(
    ("image", "command", "found"),
    [
        ("docker.io/library/nginx:1-alpine", [], True),
        ("nginxinc/nginx-unprivileged", [], True),
        ("front", ["/usr/sbin/nginx"], True),
        ("front", ["sh", "-c", "prepare && exec nginx -g 'daemon off;'"], True),
        ("nginx/nginx-prometheus-exporter:1", ["--nginx.scrape-uri=http://nginx:8080"], False),
        ("nginx:5000/php", ["tail", "/var/log/nginx/error.log"], False),
    ],
)
def test_a_service_names_nginx(image: str, command: list[str], found: bool) -> None:
    assert names_nginx(ContainerSpec(image=image, command=StringList(values=command))) == found


def test_an_image_that_is_built_from_nginx_is_recognised() -> None:
    assert starts_nginx(["/start.sh"], ["NGINX_VERSION=1.27.3"])
    assert not starts_nginx(["/start.sh"], ["NGINX_HOST=front"])
