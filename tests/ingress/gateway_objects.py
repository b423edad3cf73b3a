"""Short ways to write Gateway API objects, and requests with the answers that they must get."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from tests.ingress.authorities import TRUST_OWN


def host_of(case):
    return f"{case.lower()}.test"


def file_of(cases):
    """`cases`: objects by the name of their case. In all texts, @ stands for the case's host name."""
    return "\n---\n".join(json.dumps(each).replace("@", host_of(name)) for name in cases for each in cases[name])


def an_object(kind, name="@", namespace="shop", **spec):
    metadata = {"name": name, "namespace": namespace}
    return {"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec}


def listener(name="web", hostname="@", **more):
    return {"name": name, "protocol": "HTTP", "port": 80, "hostname": hostname, **more}


def secure(**secret):
    return listener("secure", protocol="HTTPS", port=443, tls={"certificateRefs": [{"name": "@", **secret}]})


def gateway(*listeners, **more):
    return an_object("Gateway", gatewayClassName="any", listeners=listeners or [listener()], **more)


def route(*rules, name="", hosts=(), **parent):
    return an_object("HTTPRoute", f"@{name}", hostnames=hosts, parentRefs=[{"name": "@", **parent}], rules=rules)


def served(*rules):
    return [gateway(), route(*rules)]


def backend(name, **more):
    return {"name": name, "port": 8000, **more}


def pairs(**values):
    return [{"name": name, "value": value} for name, value in values.items()]


def path(value, kind="PathPrefix", **more):
    return {"path": {"type": kind, "value": value}, **more}


def to(service, *matches, **more):
    return {"backendRefs": [backend(service)], "matches": matches, **more}


def a_filter(kind, **settings):
    return {"type": kind, {"URLRewrite": "urlRewrite", "CORS": "cors"}.get(kind, kind[0].lower() + kind[1:]): settings}


def filtered(below, kind, **settings):
    return to("a", path(below), filters=[a_filter(kind, **settings)])


def redirect(below, **settings):
    return filtered(below, "RequestRedirect", **settings) | {"backendRefs": []}


def prefix(value):
    return {"type": "ReplacePrefixMatch", "replacePrefixMatch": value}


def full(value):
    return {"type": "ReplaceFullPath", "replaceFullPath": value}


@dataclass
class Ask:
    url: str  # a path alone is one of http://@
    answer: str | int  # the service that answers with 200, or a status
    headers: dict = field(default_factory=dict)
    method: str = "GET"
    sees: dict = field(default_factory=dict)  # the service: headers, path, count; None: absent
    gets: dict = field(default_factory=dict)  # the client: headers

    def check(self, edge, case):
        url = (self.url if "://" in self.url else f"http://@{self.url}").replace("@", host_of(case))
        reply = edge.get(url, method=self.method, headers=self.headers, trust=TRUST_OWN)
        assert reply.status == (self.answer if isinstance(self.answer, int) else 200), self
        assert isinstance(self.answer, int) or reply["name"] == self.answer, self
        for name, value in self.sees.items():
            assert (reply[name] if name in ("path", "count") else reply["headers"].get(name)) == value, self
        for name, value in self.gets.items():
            assert ",".join(reply.headers.get_all(name, ())) == (value or "").replace("@", host_of(case)), self


def moved(url, location, status=302, **more):
    return Ask(url, status, gets={"location": location}, **more)
