"""Suggests alternatives to mounting Docker's socket, for well-known images. Pure."""

from __future__ import annotations

GENERAL = "it shows Docker's containers, and none of Fairway's"
# Substrings of an image's name -> what to do instead of mounting the socket.
_ADVICE: tuple[tuple[tuple[str, ...], str], ...] = (
    (
        ("traefik", "caddy-docker-proxy"),
        "leave the service out and set x-fairway.http.from_labels on those with labels for it, "
        "or name the services in the proxy's own configuration",
    ),
    (
        ("nginx-proxy", "docker-gen", "docker-proxy", "letsencrypt", "acme-companion", "swag"),
        "name the services in the proxy's own configuration; each is found by its name",
    ),
    (
        ("watchtower", "diun", "ouroboros", "whats-up-docker", "wud"),
        "leave the service out; `fairway deploy` takes newer images where pull_policy says so",
    ),
    (
        ("portainer", "dockge", "yacht", "dozzle", "lazydocker", "homepage", "docker-socket-proxy", "socket-proxy"),
        "leave the service out; `fairway ps`, `logs`, `stats` and `exec` show what runs",
    ),
    (
        ("cadvisor", "telegraf", "glances", "beszel", "netdata", "promtail", "alloy", "vector", "datadog"),
        "leave the mount out; `fairway stats` and the hosts' metrics tell of containers, `logging` sends their logs",
    ),
    (("autoheal", "ofelia", "docker-cron"), "leave the service out; Fairway replaces unhealthy tasks and runs jobs"),
)


def socket_advice(image: str) -> str:
    """Returns what the socket would give this image, and what to do instead."""
    name = image.lower().partition("@")[0]
    for substrings, advice in _ADVICE:
        if any(substring in name for substring in substrings):
            return f"{GENERAL}; {advice}"
    return GENERAL
