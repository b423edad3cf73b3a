"""Two real regions with the same address pools: names, calls, failover, and the end of their pairing."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from lab import images
from tests.system.cluster import Cluster
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

EU, US = "host-1", "host-2"


def shop(region: str) -> str:
    def server(**keys):
        script = f"mkdir /tmp/w; echo {region} >/tmp/w/index.html; exec httpd -f -p 8000 -h /tmp/w"
        return {"image": "busybox:1", "init": True, "command": ["sh", "-c", script], "x-fairway": keys}

    api = server(http={"port": 8000, "routes": ["shop.test"]}, export={"failover": True})
    web = server(policy={"egress": [{"to": [{"app": "shop"}, {"region": "*"}]}]})
    services = {"web": web, "api": api, "db": server(export={"ports": [8000]}), "private": server()}
    return json.dumps({"name": "shop", "services": services})


def test_calls_failover_and_removal(tmp_path: Path) -> None:
    with make_lab(sites="eu/fra=public,us/nyc=public", delay_ms=40) as lab:
        both = Cluster(lab, tmp_path)

        def called(name: str, host: str = EU) -> str:
            get = ["timeout", "5", "wget", "-qO-", f"http://{name}:8000/"]
            return both.fairway("exec", "shop/web", "--", *get, host=host, ok=False).stdout.strip()

        def routed() -> str:
            get = ["curl", "-sm5", "--noproxy", "*", "-H", "Host: shop.test", f"http://{lab.address(EU)}/"]
            return lab.run_in(EU, get, check=False).stdout.strip()

        def resolves(name: str) -> bool:
            look = ["nslookup", "-type=a", f"{name}.fairway.internal"]
            return "Name:" in both.fairway("exec", "shop/web", "--", *look, ok=False).stdout

        try:
            both.fairway("region", "join", both.fairway("region", "invite", "-q", host=EU).stdout, host=US)
            for region, host in (("eu", EU), ("us", US)):
                both.fairway("image", "load", str(images.build("busybox")), host=host)
                assert "fairway allow export shop/api" in both.deploy(shop(region), host, ok=False).stderr
                both.fairway("allow", "export", "shop", host=host)
                both.deploy(shop(region), host)
            both.wait(lambda: resolves("db.shop.us"), "the export has its name", 20)
            both.wait(lambda: called("db.shop.us") == called("api.shop.us") == "us", "eu reaches us", 20)
            both.wait(lambda: called("db.shop.eu.fairway.internal", US) == "eu", "us reaches eu", 20)
            assert called("db.shop.eu") == called("api.shop.eu") == called("api") == routed() == "eu"
            assert not resolves("private.shop.us") and not resolves("private.shop.eu")

            lab.cut("nyc")
            assert called("api") == routed() == "eu"
            lab.heal()
            both.fairway("scale", "shop/api=0")
            both.wait(lambda: called("api") == routed() == "us", "calls and routes fail over", 20)
            both.fairway("scale", "shop/api=1")
            both.wait(lambda: called("api") == routed() == "eu", "they come back", 20)

            lab.cut("fra")  # so that eu is not told
            both.fairway("region", "rm", "eu", host=US)
            listening = ["ss", "-Hltn", "sport = :7456"]
            both.wait(lambda: not lab.run_in(US, listening).stdout, "the gateway of us has closed", 20)
            lab.heal()
            assert not called("db.shop.us.fairway.internal")
            both.wait(lambda: not resolves("db.shop.us"), "the name is gone", 30)
            assert called("api") == "eu"
        except AssertionError as error:
            for host in (EU, US):
                logs = "tail -n 15 /var/log/fairway/fairwayd.log /var/log/fairway/proxy/regions/proxy.log"
                error.add_note(lab.run_in(host, ["sh", "-c", logs], check=False).stdout)
            raise
