"""Parses the command line of `fairway lab`, which runs a test cluster (a "lab") on one machine."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from lab import commands
from lab import record as records
from lab.layout import DEFAULT_NAME, HOST_COUNT_MAX, LabError
from lab.neighbours import NEIGHBOURS
from lab.sites import DELAY_MS_DEFAULT, KINDS, SYNTAX
from lab.trees import RELEASES

_EXEC_USAGE = "fairway lab exec [--name LAB] HOST|CLIENT -- COMMAND..."


def _name_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--name", default=os.environ.get("FAIRWAY_LAB", ""), help="which lab; default: the only one")


def build_parser() -> argparse.ArgumentParser:
    """Builds the parser for all subcommands."""
    parser = argparse.ArgumentParser(
        prog="fairway lab", description="A cluster on this machine, each host a set of namespaces."
    )
    verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")

    def verb(name: str, text: str, action: Callable[[argparse.Namespace], int]) -> argparse.ArgumentParser:
        subparser = verbs.add_parser(name, help=text, description=text)
        if name != "ls":
            _name_option(subparser)
        subparser.set_defaults(action=action)
        return subparser

    up = verb("up", "make a lab and a cluster on it", commands.up)
    size = up.add_mutually_exclusive_group()
    size.add_argument("--hosts", type=int, metavar="N", help=f"1 to {HOST_COUNT_MAX}; default 3")
    size.add_argument(
        "--sites",
        metavar="SITE,...",
        help=f"put the hosts behind routers. A site is {SYNTAX}, such as rented=public:2; kinds: {', '.join(KINDS)}",
    )
    up.add_argument(
        "--delay-ms", type=int, metavar="MS", help=f"round trip between two sites; default {DELAY_MS_DEFAULT}"
    )
    up.add_argument("--no-cluster", action="store_true", help="start the hosts, and leave them in no cluster")
    up.add_argument("--state-folder", type=Path, metavar="FOLDER", help="what the hosts' disks hold; not on overlayfs")
    up.add_argument("--cpu-millis", type=int, default=4000, help="that each host says it has")
    up.add_argument("--memory-mib", type=int, default=4096, help="that each host says it has")
    up.add_argument("--build", type=Path, metavar="FOLDER", help="source tree that the hosts' fairwayd runs from")
    up.add_argument(
        "--underlay", choices=("ipv4", "ipv6"), default="ipv4", help="what hosts reach each other by; default ipv4"
    )
    up.add_argument(
        "--beside",
        type=lambda text: text.split(","),
        default=[],
        metavar="PROGRAM,...",
        help=f"run these on every host too, as real servers do: {', '.join(sorted(NEIGHBOURS))}",
    )
    up.add_argument(
        "--debian",
        choices=list(RELEASES),
        default="",
        help="run hosts on this release of Debian, with its containerd and Python; default: this machine's system",
    )
    up.add_argument(
        "--disk-mib",
        type=int,
        default=0,
        metavar="MIB",
        help="give each host a disk of this size for /var/lib/fairway; a power cut then loses unsynced writes",
    )
    up.add_argument("--keep", action="store_true", help="leave what was made when something fails")
    verb("ls", "list the labs of this machine", commands.ls)
    verb("status", "show hosts, daemons, clients and partitions", commands.status)
    run = verb("exec", f"run a command on a host or client: {_EXEC_USAGE}", commands.execute)
    run.add_argument("target", metavar="HOST|CLIENT")
    run.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND")
    verb(
        "env",
        'print the shell line that points `fairway` at the lab: eval "$(fairway lab env)"',
        commands.env,
    )
    logs = verb("logs", "show a host's daemon logs", commands.logs)
    logs.add_argument("host")
    logs.add_argument("-f", "--follow", action="store_true")
    logs.add_argument("-n", "--lines", type=int, default=100)
    logs.add_argument("--program", choices=("fairwayd", "containerd", "all"), default="all")
    for name, text, action in (
        ("kill", "power cut: everything on the host ends at once", commands.kill),
        ("start", "power for a host that is off", commands.start),
        ("reboot", "power off and on again, as `reboot` on the host does", commands.reboot),
        ("pause", "stop a whole host, as a hypervisor does", commands.pause),
        ("resume", "let a paused host run again", commands.resume),
        ("restart-daemon", "kill -9 of fairwayd alone; it is started again", commands.restart_daemon),
    ):
        verb(name, text, action).add_argument("hosts", nargs="+", metavar="HOST")
    throttle = verb("throttle", "limit the CPU of a host's daemons and tasks together", commands.throttle)
    throttle.add_argument("hosts", nargs="+", metavar="HOST")
    throttle.add_argument(
        "--cpu-millis", type=int, required=True, metavar="N", help="thousandths of a core; 0 lifts the limit"
    )
    upgrade = verb("upgrade", "restart fairwayd from another source tree", commands.upgrade)
    upgrade.add_argument("hosts", nargs="+", metavar="HOST")
    upgrade.add_argument("--build", type=Path, metavar="FOLDER", help="default: this source tree")
    partition = verb("partition", "cut these hosts from all others", commands.partition)
    partition.add_argument("hosts", nargs="+", metavar="HOST")
    verb("cut", "cut these sites off the internet", commands.cut).add_argument("sites", nargs="+", metavar="SITE")
    heal = verb("heal", "make the network whole again", commands.heal)
    heal.add_argument("site", nargs="?", default="", metavar="SITE", help="only this site's uplink")
    verb("renumber", "give a home router another public address", commands.renumber).add_argument("site")
    mtu = verb("mtu", "set the MTU between sites", commands.mtu)
    mtu.add_argument("bytes", type=int)
    mtu.add_argument("--site", default="", help="only of this site's uplink")
    mtu.add_argument("--silent", action="store_true", help="drop larger packets without an ICMP message")
    client = verb("client", "a further namespace on the underlay, for load", commands.client)
    client.add_argument("client", nargs="?", default="client", metavar="CLIENT")
    client.add_argument("--via", action="append", default=[], metavar="HOST", help="default: all hosts")
    client.add_argument("--site", default="", help="on this site's LAN; default: on the internet between the sites")
    down = verb("down", "remove everything of a lab", commands.down)
    down.add_argument("--all", action="store_true", help="all labs of this machine")
    return parser


def default_name(verb: str) -> str:
    """Returns the lab to use without --name: the only existing one, or else DEFAULT_NAME.

    `up` and `down` always default to DEFAULT_NAME.
    """
    names = records.names()
    return names[0] if len(names) == 1 and verb not in ("up", "down") else DEFAULT_NAME


def main(argv: list[str]) -> int:
    """Runs `fairway lab ARGV` and returns the exit status."""
    arguments = build_parser().parse_args(argv)
    if "name" in arguments and not arguments.name:
        arguments.name = default_name(arguments.verb)
    try:
        action: Callable[[argparse.Namespace], int] = arguments.action
        return action(arguments)
    except LabError as error:
        print(f"fairway lab {arguments.verb}: {error}", file=sys.stderr)
    except PermissionError as error:
        print(f"fairway lab {arguments.verb}: {error}; a lab needs root: use sudo", file=sys.stderr)
    except subprocess.TimeoutExpired as error:
        print(f"fairway lab {arguments.verb}: {error}", file=sys.stderr)
    except KeyboardInterrupt:
        return 130
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
