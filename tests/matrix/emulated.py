"""Smoke tests of the Debian package on Debian 13's own kernel, in machines that QEMU emulates.

One host boots with systemd, makes a cluster with WireGuard and runs a task; or two hosts do, and their tasks talk to
each other. Emulation needs no KVM, but it is slow.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from lab import images
from lab.trees import SOURCE
from tests.matrix import builds, guests

SECONDS_MAX = 3600
_PACKAGES = (
    *("apparmor", "ca-certificates", "containerd", "curl", "dbus", "e2fsprogs", "iproute2", "kmod"),
    *("linux-image-cloud-amd64", "linux-sysctl-defaults", "nftables", "procps", "python3", "runc", "systemd-sysv"),
    *("tini", "udev"),
)
_FILES = {
    "compose.yaml": """
name: site
services:
  web:
    image: static-web:1
    ports: ["8080:8000"]
    deploy:
      resources:
        limits: {cpus: "1", memory: 64M}
        reservations: {cpus: "0.5", memory: 32M}
""",
    "pair.yaml": """
name: site
services:
  client:
    image: static-web:1
    deploy: {placement: {constraints: [node.hostname == guest-1]}}
  web:
    image: static-web:1
    expose: ["8000"]
    deploy: {placement: {constraints: [node.hostname == guest-2]}}
  notes:
    image: static-web:1
    user: "0"
    volumes: ["data:/data"]
volumes:
  data:
    driver: image
    x-fairway: {size: 32m, filesystem: ext4, copies: 1, lease: 10m}
""",
    "fairwayd.toml": """
[timing]
heartbeat_ms = 5000
host_down_ms = 50000
host_restart_ms = 55000
withdraw_wait_ms_max = 60000
""",
    "smoke.service": """
[Unit]
After=basic.target
[Service]
ExecStart=/script
StandardOutput=tty
TTYPath=/dev/ttyS0
""",
}
_PREPARATION = """
cp "$folder"/files/* "$tree/root"
in_tree sh -ec 'cd /root; dpkg -i fairway_*.deb; cp fairwayd.toml /etc/fairway; cp smoke.service /etc/systemd/system'
"""
_TOOLS = r"""
trap '[ $? = 0 ] || journalctl --no-pager -u fairwayd -n 60' EXIT
failed=0
step() { echo "[$SECONDS s] $*"; "$@"; }
expect() { # what, wanted, found
    if [ "$2" = "$3" ]; then echo "ok: $1"; else echo "FAILED: $1 is '$3', not '$2'"; failed=1; fi
}
cd /root
"""
_ALONE = r"""
answer() { curl -sS --max-time 60 --retry 6 --retry-all-errors http://192.0.2.2:8080/ | grep -o hello; }
check_task() {
    group=$(dirname /sys/fs/cgroup/fairway/*/cgroup.procs)
    expect "the answer of the port" hello "$(answer)"
    expect memory.max $((64 << 20)) "$(cat "$group/memory.max")"
    expect cpu.max "100000 100000" "$(cat "$group/cpu.max")"
    expect cpu.weight 150 "$(cat "$group/cpu.weight")"
    expect "memory.low of the parent" $((32 << 20)) "$(cat /sys/fs/cgroup/fairway/memory.low)"
}
ip link add eth0 type dummy
ip link set eth0 up
ip address add 192.0.2.2/24 dev eth0
ip route add default via 192.0.2.254
step systemctl start fairwayd
step fairway init --encryption wireguard >init.log
step fairway image load image.tar
step fairway deploy compose.yaml --timeout 10m | cat
expect "the number of WireGuard devices" 1 "$(ip -o link show type wireguard | wc -l)"
check_task
process=$(sort -n "$group/cgroup.procs" | sed -n 1p)
expect "the task's profile" "fairway-default (enforce)" "$(cat "/proc/$process/attr/current")"
expect "the task's open files" "1048576 1048576" "$(awk '/open files/ { print $4, $5 }' "/proc/$process/limits")"
step systemctl daemon-reload
step systemctl restart fairwayd
expect "the output of exec" 1048576 "$(fairway exec web -- sh -c 'ulimit -Hn')"
check_task
expect "the task's process" "$process" "$(sort -n "$group/cgroup.procs" | sed -n 1p)"
expect "the number of crashes" 0 "$(systemctl show --value -p NRestarts fairwayd)"
expect "what AppArmor denied" "" "$(dmesg | grep 'apparmor="DENIED"')"
expect "the module of SCTP" "" "$(grep -o '^sctp ' /proc/modules)"
expect "repairs of devices, as after udev" "" "$(journalctl --no-pager -u fairwayd | grep 'repaired: .*device')"
"""
_LINKED = r"""
until ip link set eth0 up 2>/dev/null; do sleep 1; done
ip address add "203.0.113.$number/24" dev eth0
ip route add default via 203.0.113.254
step systemctl start fairwayd
expect "the type of control groups" cgroup2fs "$(stat -fc %T /sys/fs/cgroup)"
"""
# The first host offers the join token over HTTP, and deploys once the second one has asked for /joined. The second
# one ends when the token is no longer served.
_FIRST = r"""
step fairway init --strict >init.log
step fairway image load image.tar
mkdir served
fairway host token create --role worker -q >served/token
python3 -m http.server -d served 8000 2>requests.log &
until grep -qs /joined requests.log; do sleep 3; done
step fairway deploy pair.yaml --timeout 15m | cat
expect "the other task's answer" hello "$(fairway exec site/client -- wget -qO- http://web:8000/ | grep -o hello)"
expect "the number of WireGuard devices" 1 "$(ip -o link show type wireguard | wc -l)"
step fairway network encryption status | cat
move_volume() {
    step fairway volume move site/data "$1" --timeout 5m | cat
    fairway deploy pair.yaml --timeout 5m | cat
}
move_volume guest-1
expect "the fence's CPU weight" 10000 "$(sort -u /sys/fs/cgroup/system.slice/fairway-fence-*/cpu.weight)"
tracker=$(pgrep -f fairway-tracker)
fairway exec site/notes -- sh -c 'echo kept >/data/file'
step systemctl restart fairwayd
expect "the volume's tracker" "$tracker" "$(pgrep -f fairway-tracker)"
fairway deploy pair.yaml --timeout 5m | cat
move_volume guest-2
expect "the file in the moved volume" kept "$(fairway exec site/notes -- cat /data/file)"
"""
_SECOND = r"""
get_token() { curl -fs --max-time 30 --retry "$1" --retry-delay 3 --retry-all-errors http://203.0.113.1:8000/token; }
token=$(get_token 200)
echo "[$SECONDS s] fairway join"
fairway join 203.0.113.1 --token "$token" | cat
curl -s --max-time 60 http://203.0.113.1:8000/joined >/dev/null
while get_token 1 >/dev/null; do sleep 10; done
expect "the number of WireGuard devices" 1 "$(ip -o link show type wireguard | wc -l)"
"""


def run(folder: Path) -> dict[str, str]:
    machine = _machine(folder, _files(folder), "guest", _ALONE)
    return guests.boot([[*machine, "-smp", "2", "-nic", "none"]], SECONDS_MAX)


def run_pair(folder: Path) -> dict[str, str]:
    """The hosts have public addresses, so they choose to encrypt. Their cable is a pair of Unix sockets."""
    files, capture, commands = _files(folder), folder / "cable.pcap", []
    for number, script in ((1, _FIRST), (2, _SECOND)):
        ends = f"local.type=unix,local.path={folder}/{number},remote.type=unix,remote.path={folder}/{3 - number}"
        cable = ["-netdev", f"dgram,id=n,{ends}", "-device", f"virtio-net-pci,netdev=n,mac=02:00:00:00:00:0{number}"]
        commands.append(_machine(folder, files, f"guest-{number}", f"number={number}{_LINKED}{script}") + cable)
    commands[0] += ["-object", f"filter-dump,id=capture,netdev=n,file={capture}"]
    versions = guests.boot(commands, SECONDS_MAX)
    seen = capture.read_bytes()
    assert b"GET /token" in seen, "the capture lacks what the hosts themselves sent in the clear"
    assert b"hello" not in seen and b"Host: web" not in seen, "the tasks' bytes crossed the cable in the clear"
    return versions


def _files(folder: Path) -> Path:
    files = folder / "files"
    build = [sys.executable, SOURCE / "packaging/deb.py", "--output", files]
    subprocess.run(build, check=True, timeout=builds.BUILD_SECONDS_MAX)
    shutil.copy(images.build("static-web"), files / "image.tar")
    for name, text in _FILES.items():
        (files / name).write_text(text)
    return files


def _machine(folder: Path, files: Path, name: str, script: str) -> list[str]:
    """Makes a guest's disk, and returns the command that boots it."""
    tree = guests.tree("qemu", "13", _PACKAGES)
    (own := folder / name).mkdir()
    (own / "files").symlink_to(files)
    naming = f'echo {name} >"$tree/etc/hostname"; echo 127.0.0.1 {name} >>"$tree/etc/hosts"'
    disk = guests.disk(tree, own, f"{guests.VERSIONS}{_TOOLS}{script}[ $failed = 0 ]", _PREPARATION + naming)
    # The kernel has NVMe built in, so it boots without an initrd, which would take a minute.
    machine = "-accel tcg -cpu Nehalem -m 2048 -nodefaults -display none -no-reboot -serial stdio"
    drive = ["-drive", f"file={disk},format=raw,if=none,id=root,cache=unsafe", "-device", "nvme,drive=root,serial=1"]
    options = (
        "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off net.ifnames=0 "
        "systemd.firstboot=off systemd.default_timeout_start_sec=900 "
        "systemd.mask=serial-getty@ttyS0.service systemd.wants=smoke.service"
    )
    kernel = ["-kernel", str(next(tree.glob("boot/vmlinuz-*"))), "-append", options]
    return ["qemu-system-x86_64", *machine.split(), *drive, *kernel]
