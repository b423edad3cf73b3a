"""A real BIND with the zone example.test, which takes signed updates and asks no other server."""

from __future__ import annotations

import base64
import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.net.world import wait_until

SECRET = base64.b64encode(b"a key for tests only, 32 bytes..").decode()
KEY = f"hmac-sha256:fairway:{SECRET}"
_CONFIG = """
options {{
    directory "{folder}"; pid-file none; session-keyfile none;
    listen-on port {port} {{ {address}; }}; listen-on-v6 {{ none; }};
    recursion no; dnssec-validation no; notify no;
}};
controls {{ }};
key fairway {{ algorithm hmac-sha256; secret "{secret}"; }};
key old {{ algorithm hmac-md5; secret "{secret}"; }};
key reader {{ algorithm hmac-sha512; secret "{secret}"; }};
zone example.test {{
    type primary; file "zone";
    update-policy {{ grant fairway zonesub A AAAA TXT; grant old zonesub A AAAA; }};
}};
"""
_ZONE = """$TTL 300
@ SOA ns admin 1 3600 600 86400 30
@ NS ns
@ MX 10 ns
ns A 192.0.2.53
alias CNAME ns
away CNAME elsewhere.test.
_acme-challenge.far CNAME proofs
*.aliases CNAME ns
"""


@contextlib.contextmanager
def running_bind(folder: Path, address: str, port: int, prefix: Sequence[str] = ()) -> Iterator[None]:
    """`prefix`: enters a network namespace. Its log is `folder`/log."""
    (folder / "named.conf").write_text(_CONFIG.format(folder=folder, address=address, port=port, secret=SECRET))
    (folder / "zone").write_text(_ZONE)
    named = shutil.which("named", path=f"{os.environ['PATH']}:/usr/sbin")
    assert named is not None, "install bind9"
    command = [*prefix, named, "-g", "-n", "1", "-c", str(folder / "named.conf")]
    with (folder / "log").open("w") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            wait_until(lambda: " running\n" in (folder / "log").read_text() or process.poll() is not None, "BIND runs")
            assert process.poll() is None, (folder / "log").read_text()
            yield
        finally:
            process.kill()
