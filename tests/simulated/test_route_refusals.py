"""What only the leader can refuse in a route comes back with file and line, also through another voter."""

from __future__ import annotations

from daemon.network.ingress import validation
from daemon.network.ingress.agent import ProxyAgent
from tests.simulated.world.cluster import IMAGE

APP = """name: {name}
services:
  web:
    image: {image}
    labels:
      traefik.http.routers.a.rule: Host(`{label}`)
    x-fairway:
      http:
        port: 80
        from_labels: true
        routes:
          - hosts: {name}.test
          - hosts:
              - www.{name}.test
              - {host}
"""
OVERRIDE = """services:
  web:
    x-fairway:
      http:
        routes:
          - hosts: more.test
            tls: nobody
"""


def test_a_refusal_names_the_file_and_line_of_its_route(monkeypatch, make_cluster):
    def refusal(desired, _settings):
        return "no" if any("bad.test" in route.hosts for each in desired.services for route in each.http.routes) else ""

    monkeypatch.setattr(ProxyAgent, "_configure", lambda agent, wanted: None)
    monkeypatch.setattr(validation, "refusal", refusal)
    cluster = make_cluster(hosts=3)
    cluster.load_image()
    cluster.deploy(APP.format(image=IMAGE, name="first", label="a.test", host="b.test"), "--detach")
    file, override = cluster.folder / "compose.yaml", cluster.folder / "override.yaml"
    override.write_text(OVERRIDE)
    for label, host, more, words in [
        ("c.test", "b.test", (), "compose.yaml:15: route web/2 takes the same requests"),
        ("a.test", "d.test", (), "compose.yaml:6: route web/a takes the same requests"),
        ("bad.test", "d.test", (), "compose.yaml:6: route second/web/a: no"),
        ("c.test", "d.test", ("-f", str(override)), "override.yaml:7: route web/"),
    ]:
        file.write_text(APP.format(image=IMAGE, name="second", label=label, host=host))
        for command, voter in (("plan", cluster.leader()), ("deploy", cluster.followers()[0])):
            done = cluster.fairway(command, "-f", str(file), *more, host=voter, ok=False)
            assert done.returncode == 1 and words in done.stderr
