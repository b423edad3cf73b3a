"""SeaweedFS as an S3 server on the network of a lab."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator

from lab.conda_programs import program
from tests.system.cluster import Cluster

CLIENT, TLS_PORT = "storage", 8334
KEYS = {"AWS_ACCESS_KEY_ID": "fairway", "AWS_SECRET_ACCESS_KEY": "secret-of-the-bucket"}


@contextlib.contextmanager
def object_store(cluster: Cluster) -> Iterator[str]:
    """Yields a repository for restic, which takes KEYS. TLS_PORT has the same with a self-signed certificate.
    The data stay in the cluster's folder."""
    lab, folder = cluster.lab, cluster.folder / "seaweedfs"
    lab.client(CLIENT)
    address = lab.address(CLIENT)
    folder.mkdir(exist_ok=True)
    certify = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 -keyout key -out cert"
    subprocess.run(certify.split(), cwd=folder, check=True, capture_output=True)
    keys = [dict(zip(("accessKey", "secretKey"), KEYS.values(), strict=True))]
    identities = [{"name": "fairway", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    # It makes sockets with fixed names in /tmp, so it gets its own.
    own_tmp = 'exec 3<"$0" && mount --bind "$1" /tmp && cd /tmp && shift && exec /proc/self/fd/3 "$@"'
    command = ["unshare", "--mount", "sh", "-c", own_tmp, str(program("weed", "seaweedfs")), str(folder), "server"]
    command += ["-dir=/tmp", f"-ip={address}", "-master.peers=none", "-master.telemetry=false", "-volume.max=100"]
    command += ["-s3", "-s3.port=8333", "-s3.config=s3.json"]
    command += [f"-s3.port.https={TLS_PORT}", "-s3.cert.file=cert", "-s3.key.file=key"]

    def answers(path: str, expected: str) -> bool:
        return expected in lab.run_in(CLIENT, ["curl", "-s", f"http://{address}:{path}"], check=False).stdout

    with (
        (folder / "log").open("w") as log,
        lab.popen(CLIENT, command, stdout=log, stderr=subprocess.STDOUT, start_new_session=True) as server,
    ):
        try:
            for name in ("first", "backups"):  # after its first volume, it refuses to make more for some seconds
                cluster.wait(lambda name=name: answers(f"9333/dir/assign?collection={name}", '"fid"'), "a volume")
            cluster.wait(lambda: answers("8333/", "AccessDenied"), "S3 answers")
            yield f"s3:http://{address}:8333/backups"
        finally:
            os.killpg(server.pid, signal.SIGKILL)
