"""History of real tasks, a real proxy and a real volume, through a power cut."""

from __future__ import annotations

import pytest

from tests.ingress.edge import service

pytestmark = [pytest.mark.lab, pytest.mark.release]

SUMMARY_SECONDS_MAX = 120


def test_history_of_tasks_routes_and_volumes_outlives_their_host(edge):
    cluster = edge.cluster

    def peak(by, metric):
        found = cluster.json("stats", "--since", "10m", "--by", by, "--metric", metric, "past")
        return max((each or 0 for line in found["lines"] for one in line["series"] for each in one["max"]), default=0)

    web = service("web", 1, "host-3", routes=["past.test"])
    web["volumes"].append("data:/data")
    project = edge.compose("past", {"web": web}).rstrip("}")
    cluster.deploy(project + ', "volumes": {"data": {"driver": "image", "x-fairway": {"size": "64M"}}}}')
    edge.settle()

    def counted():
        for status in ("200", "500"):
            edge.get("http://past.test/", headers={"X-Status": status}, via="host-3")
        return peak("route", "errors") > 0 and peak("service", "cpu") > 0

    cluster.wait(counted, "the requests are in the history", 75)
    live = cluster.json("stats", "--no-stream", "past")[0]["memory_bytes"]
    assert peak("slot", "memory") == pytest.approx(live, rel=0.25)
    assert 0 < peak("volume", "used") < 64 << 20

    def samples():
        (line,) = cluster.json("stats", "--since", "10m", "--metric", "memory", "past")["lines"]
        return len(list(filter(None, line["series"][0]["mean"])))

    cluster.wait(lambda: counted() and samples() > 5, "a whole minute is over", SUMMARY_SECONDS_MAX)
    edge.lab.kill("host-3")
    try:
        shown = cluster.fairway("stats", "--since", "10m", "past")
        assert "past/web" in shown.stdout and "showing its summary" in shown.stderr
        assert peak("route", "requests") > 0
    finally:
        cluster.make_whole()
    cluster.wait(lambda: not cluster.json("stats", "--since", "10m")["silent"], "host-3 answers")
    assert samples() > 5
    cluster.let_go("past")
