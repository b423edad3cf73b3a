"""Implements the subcommands of `fairway lab`, which runs a test cluster (a "lab") on one machine."""

from __future__ import annotations

import argparse
import os
import shlex
import sys
import time
from pathlib import Path

from lab import host as lab_host
from lab import record as records
from lab.cluster import Lab
from lab.layout import DEFAULT_NAME, LabError
from lab.sites import DELAY_MS_DEFAULT, parse_sites
from lab.switch import MAIN_BRIDGE

_FOLLOW_POLL_SECONDS = 0.1


def up(arguments: argparse.Namespace) -> int:
    """Creates a lab and prints the progress."""
    start_time = time.monotonic()

    def progress(text: str) -> None:
        print(f"{time.monotonic() - start_time:6.1f} s  {text}", flush=True)

    if arguments.delay_ms is not None and arguments.sites is None:
        raise LabError("--delay-ms is the delay between sites: add --sites")
    try:
        lab = Lab.make(
            arguments.name,
            3 if arguments.hosts is None else arguments.hosts,
            sites=() if arguments.sites is None else parse_sites(arguments.sites),
            delay_ms=DELAY_MS_DEFAULT if arguments.delay_ms is None else arguments.delay_ms,
            form=not arguments.no_cluster,
            state_folder=arguments.state_folder,
            build=arguments.build,
            ipv6_underlay=arguments.underlay == "ipv6",
            debian=arguments.debian,
            beside=arguments.beside,
            host_cpu_millis=arguments.cpu_millis,
            host_memory_bytes=arguments.memory_mib << 20,
            disk_bytes=max(arguments.disk_mib, 0) << 20,
            keep_on_failure=arguments.keep,
            on_failure=_print_log_tails,
            progress=progress,
        )
    except LabError:
        if arguments.keep:
            print(
                f"What was made is kept; remove it: fairway lab down{_name_option(arguments.name)}",
                file=sys.stderr,
            )
        raise
    option = _name_option(lab.name)
    print(
        f"\nLab {lab.name!r} is up. Look around:\n"
        f"  fairway lab exec{option} host-1 -- fairway status\n"
        f'  eval "$(fairway lab env{option})"; fairway host ls\n'
        f"Take it down:\n"
        f"  fairway lab down{option}"
    )
    return 0


def _print_log_tails(lab: Lab) -> None:
    for host in lab.hosts():
        for program in ("fairwayd", "containerd"):
            text = lab_host.tail(lab.paths.log(host, program), 12)
            if text:
                print(f"\n--- {host}: the last of {program}'s log\n{text}", file=sys.stderr)


def _name_option(name: str) -> str:
    return "" if name == DEFAULT_NAME else f" --name {name}"


def ls(_: argparse.Namespace) -> int:
    """Prints one line per lab."""
    names = records.names()
    if not names:
        print("There is no lab on this machine; make one: fairway lab up")
        return 0
    print(f"{'LAB':20} {'HOSTS':>5} {'ON':>4} {'CLIENTS':>8}  STATE FOLDER")
    for name in names:
        try:
            lab = Lab.open(name)
            hosts = lab.hosts()
            running_count = sum(lab.is_on(host) for host in hosts)
            print(f"{name:20} {len(hosts):>5} {running_count:>4} {len(lab.clients()):>8}  {lab.paths.state}")
        except LabError:  # it may have been taken down meanwhile
            if name in records.names():
                raise
    return 0


def status(arguments: argparse.Namespace) -> int:
    """Prints the hosts with their daemons and network partitions, and the clients (namespaces for sending load)."""
    lab = Lab.open(arguments.name)
    bridges = {port: bridge for bridge, ports in lab.partitions().items() for port in ports}
    print(f"{'HOST':12} {'ADDRESS':14} {'POWER':6} {'FAIRWAYD':>9} {'CONTAINERD':>11}  NETWORK")
    for host in lab.hosts():
        ids = lab.process_ids(host)
        is_on = lab.is_on(host)
        host_bridge = bridges.get(host, "")
        network = "-" if not is_on else "whole" if host_bridge == MAIN_BRIDGE else f"cut off ({host_bridge})"
        if site := lab.site_of(host):
            network = f"site {site.name} ({site.kind}, {lab.public_address(host)})"
            network += ", cut off" if lab.is_cut(site.name) else ""
        daemons = [str(ids.get(program, "-")) for program in ("fairwayd", "containerd")]
        power = "paused" if lab.is_paused(host) else "on" if is_on else "off"
        if cpu_millis := lab.cpu_millis_max(host):
            network += f"; throttled to {cpu_millis / 10:g}% of a core"
        print(f"{host:12} {lab.address(host):14} {power:6} {daemons[0]:>9} {daemons[1]:>11}  {network}")
    for client in lab.clients():
        print(f"{client:12} {lab.address(client):14} {'client':6} {'-':>9} {'-':>11}  {bridges.get(client, '-')}")
    return 0


def execute(arguments: argparse.Namespace) -> int:
    """Replaces this process with the command, run on a host or client."""
    command_line: list[str] = arguments.command
    argv = command_line[1:] if command_line[:1] == ["--"] else command_line
    lab = Lab.open(arguments.name)
    command = lab.command_in(arguments.target, argv or [os.environ.get("SHELL", "/bin/sh")])
    sys.stdout.flush()
    os.execvp(command[0], command)  # noqa: S606


def env(arguments: argparse.Namespace) -> int:
    """Prints shell commands that point `fairway` at the first running host."""
    lab = Lab.open(arguments.name)
    for host in lab.hosts():
        if lab.is_on(host) and not lab.is_paused(host):
            print(f"export FAIRWAY_SOCKET={shlex.quote(str(lab.socket(host)))}")
            print(f"export FAIRWAY_LAB={shlex.quote(lab.name)}")
            return 0
    raise LabError(f"no host of lab {lab.name!r} runs; start or resume one: fairway lab start host-1")


def logs(arguments: argparse.Namespace) -> int:
    """Prints the tails of a host's logs, and with --follow continues until interrupted."""
    lab = Lab.open(arguments.name)
    lab.address(arguments.host)  # raises LabError for an unknown host
    programs = ("containerd", "fairwayd") if arguments.program == "all" else (arguments.program,)
    paths = {program: lab.paths.log(arguments.host, program) for program in programs}
    offsets = {}
    for program, path in paths.items():
        text = lab_host.tail(path, arguments.lines)
        offsets[program] = path.stat().st_size if path.exists() else 0
        for line in text.splitlines():
            print(f"{program:10} | {line}")
    while arguments.follow and paths:
        sys.stdout.flush()
        time.sleep(_FOLLOW_POLL_SECONDS)
        for program, path in paths.items():
            offsets[program] = _print_new(program, path, offsets[program])
    return 0


def _print_new(program: str, path: Path, offset: int) -> int:
    """Prints the complete lines after `offset` and returns the new offset."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(0 if size < offset else offset)  # start over if the file was truncated
            start = file.tell()
            data = file.read(1 << 20)
    except FileNotFoundError:
        return 0
    complete_lines = data[: data.rfind(b"\n") + 1]
    for line in complete_lines.decode(errors="replace").splitlines():
        print(f"{program:10} | {line}")
    return start + len(complete_lines)


def kill(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.kill(host)
        print(f"{host} is off: daemon, containerd, shims and containers ended at once")
    return 0


def start(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.start(host)
        print(f"{host} is on")
    return 0


def reboot(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.reboot(host)
        print(f"{host} was rebooted")
    return 0


def pause(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.pause(host)
        print(f"{host} is paused; end it: fairway lab resume{_name_option(lab.name)} {host}")
    return 0


def resume(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.resume(host)
        print(f"{host} runs again")
    return 0


def throttle(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    cpu_millis = arguments.cpu_millis
    for host in arguments.hosts:
        lab.throttle(host, cpu_millis)
        print(f"{host} is throttled to {cpu_millis / 10:g}% of a core" if cpu_millis else f"{host} is not throttled")
    return 0


def restart_daemon(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        pid = lab.restart_daemon(host)
        print(f"fairwayd of {host} (process {pid}) was killed and is started again")
    return 0


def upgrade(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for host in arguments.hosts:
        lab.change_build(host, arguments.build)
        print(f"fairwayd of {host} is stopped and started again from {arguments.build or 'this source tree'}")
    return 0


def partition(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    lab.partition(arguments.hosts)
    print(f"cut off from all others: {', '.join(arguments.hosts)}; end it: fairway lab heal{_name_option(lab.name)}")
    return 0


def heal(arguments: argparse.Namespace) -> int:
    Lab.open(arguments.name).heal(arguments.site)
    print(f"site {arguments.site} is connected again" if arguments.site else "every host reaches every other again")
    return 0


def cut(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    for site in arguments.sites:
        lab.cut(site)
        print(f"site {site} is cut off; end it: fairway lab heal{_name_option(lab.name)} {site}")
    return 0


def renumber(arguments: argparse.Namespace) -> int:
    print(f"the router of {arguments.site} now has the address {Lab.open(arguments.name).renumber(arguments.site)}")
    return 0


def mtu(arguments: argparse.Namespace) -> int:
    Lab.open(arguments.name).set_mtu(arguments.bytes, arguments.site, silent=arguments.silent)
    print(f"the MTU {f'to and from {arguments.site}' if arguments.site else 'between sites'} is {arguments.bytes}")
    return 0


def client(arguments: argparse.Namespace) -> int:
    lab = Lab.open(arguments.name)
    name = lab.client(arguments.client, arguments.via, arguments.site)
    site = lab.site_of(name)
    gateways = ", ".join(arguments.via) or (f"the hosts of {site.name}" if site else "all hosts")
    route_text = (
        "it is on the internet" if lab.sites() and not site else f"the cluster's addresses lie behind {gateways}"
    )
    print(f"client {name} is at {lab.address(name)}; {route_text}")
    print(f"use it: fairway lab exec{_name_option(lab.name)} {name} -- COMMAND")
    return 0


def down(arguments: argparse.Namespace) -> int:
    names = records.names() if arguments.all else [arguments.name]
    for name in names:
        start_time = time.monotonic()
        Lab.open(name).down()
        print(f"lab {name} is gone ({time.monotonic() - start_time:.1f} s)")
    return 0
