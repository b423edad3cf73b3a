"""Declares `fairway compose`. Each command and option of Docker Compose works, or is refused with the way out."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Mapping
from typing import Any

from cli.catalogue.apps import APPS, PROCESS
from cli.catalogue.command import (
    BUILDER,
    COMPOSE,
    TIMEOUT,
    Command,
    Option,
    compatibility_flag,
    flag,
    option,
    repeatable,
)
from cli.catalogue.images import IMAGES

VERSION = "2.40.3"  # of Docker Compose, whose commands these are

REFUSED_COMMANDS: Mapping[str, str] = {
    "bridge": "`fairway compose config` prints the file for other tools",
    "commit": "build the image from a Dockerfile, or copy files out with `fairway compose cp`",
    "export": "`fairway compose cp SERVICE:PATH -` writes a tar archive",
    "pause": "stop the service, or send its main process a signal: fairway compose kill -s STOP SERVICE",
    "unpause": "start the service, or send its main process a signal: fairway compose kill -s CONT SERVICE",
    "publish": "keep the Compose file in Git",
    "push": "`fairway compose build` loads images into the cluster; for a registry, use your builder's `push`",
    "watch": "run `fairway compose up -d --build` after a change",
}


class _Refused(argparse.Action):
    def __call__(self, parser: Any, namespace: Any, value: Any, option_string: str | None = None) -> None:
        parser.error(f"{option_string} is not supported: {self.const}")


class _Timeout(argparse.Action):
    """Reads Compose's -t. `--timeout` with a unit is Fairway's limit on the wait."""

    def __call__(self, parser: Any, namespace: Any, value: Any, option_string: str | None = None) -> None:
        is_wait = option_string == "--timeout" and not value.lstrip("-").isdecimal()
        setattr(namespace, "timeout" if is_wait else self.dest, value)


def _refused(*names: str, way_out: str, metavar: str = "") -> Option:
    value = {"metavar": metavar} if metavar else {"nargs": 0}
    return option(
        *names, action=_Refused, const=way_out, dest=argparse.SUPPRESS, help=f"not supported: {way_out}", **value
    )


def is_supported(declared: Option) -> bool:
    return declared.settings.get("action") is not _Refused


def _on_by_default(*names: str, help: str) -> Option:
    return option(*names, action="store_true", default=True, help=f"{help} (default; turn it off with =false)")


def _with_own(path: str, *options: Option, without: tuple[str, ...] = ()) -> Iterator[Option]:
    """Yields `options`, and hidden those of Fairway's command `path` whose names they leave free."""
    yield from options
    taken = {*without, *(name for each in options for name in (*each.names, *each.also))}
    (command,) = (command for command in (*APPS, *IMAGES) if command.path == path)
    for own in command.options:
        if taken.isdisjoint(own.names):
            also = tuple(name for name in own.also if name not in taken)
            yield Option(own.names, {**own.settings, "help": argparse.SUPPRESS}, also)


def _command(verb: str, run: str, help: str, examples: tuple[str, ...], *options: Option, method: str = "") -> Command:
    lines = tuple(f"fairway compose {example}" for example in examples)
    return Command(f"compose {verb}", f"cli.commands.compose.{run}", help, lines, options, method=method)


# These come before the command, as do the options of COMPOSE that choose the project.
GLOBAL_OPTIONS = (
    *COMPOSE[1:],
    option("--ansi", choices=["auto", "never", "always"], default="", help="when to use colours"),
    option("--progress", choices=["auto", "tty", "plain", "quiet"], default="", help="how to show progress"),
    flag("--compatibility", help="print containers' names with _ instead of -"),
    flag("--dry-run", help="with `up` and `create`: only show what would change"),
    option("--parallel", type=int, metavar="N", help="images are built and pulled one at a time, whatever N is"),
    _refused("--all-resources", way_out="mount each volume, and join each network, in some service"),
)

_SERVICES = option("services", metavar="SERVICE", nargs="*")
_SERVICE = option("service", metavar="SERVICE")
_FILES_OR_SERVICES = option("file", metavar="SERVICE", nargs="*")
_INDEX = option("--index", type=int, default=0, metavar="N", help="number of the container, if there are several")
_GRACE = option(
    "-t", "--timeout", dest="grace", action=_Timeout, metavar="SECONDS", help="time between the stop signal and SIGKILL"
)
_WAIT_LIMIT = option("--wait-limit", **{**TIMEOUT.settings, "dest": "timeout", "help": argparse.SUPPRESS})
_DETACH = compatibility_flag("-d", "--detach")
_REMOVE_ORPHANS = flag("--remove-orphans", help="remove the services that the file no longer has")
_NO_DEPS = flag("--no-deps", help="do not start the services that it depends on")
_PULL = option(
    "--pull", choices=["always", "missing", "never", "build", "policy"], default="", help="when to pull images"
)
_FORMAT = option("--format", default="table", metavar="FORMAT", help="table, json, 'table TEMPLATE' or a Go template")
_TABLE_OR_JSON = option("--format", choices=["table", "json"], default="table", help="table or json")
_QUIET_IMAGES = (
    flag("--quiet-pull", help="do not show the progress of pulls"),
    flag("--quiet-build", help="do not show the output of builds"),
)
_LOG_FORMAT = (
    flag("--no-color", help="do not use colours"),
    flag("--no-log-prefix", help="do not print the containers' names"),
)
_TERMINAL = (
    flag("-T", "--no-tty", help="no terminal, which is the default without one", also=("--no-TTY",)),
    option(
        "-i",
        "--interactive",
        action="store_true",
        default=None,
        help="pass on standard input (default), even that of a loop",
    ),
    compatibility_flag("-t", "--tty"),
    *PROCESS[2:],
)
_CREATE = (
    _FILES_OR_SERVICES,
    option("--build", action="store_const", const="always", default="missing", help="build the images first"),
    option("--no-build", dest="build", action="store_const", const="never", help="do not build images"),
    _PULL,
    *_QUIET_IMAGES,
    flag("--force-recreate", help="replace unchanged containers too"),
    flag("--no-recreate", help="leave the services that exist as they are"),
    flag("--no-deps", help=_NO_DEPS.settings["help"]),
    _REMOVE_ORPHANS,
    repeatable("--scale", metavar="SERVICE=N", help="number of containers, in place of the file's"),
    flag("-y", "--yes", help="do not ask on a terminal before something is taken away"),
    _GRACE,
    _WAIT_LIMIT,
)
_OF_DEPLOY_ALONE = ("--regions", "--rollback", "--prune", "--as-up")
_BUILDX = "build with `docker buildx`, and then run `fairway image load`"

COMPOSE_COMMANDS: tuple[Command, ...] = (
    _command(
        "up",
        "up:up",
        "Create and start services. In a terminal, then show their logs until Ctrl-C stops them.",
        ("up -d", "up -d --no-deps web", "up --exit-code-from tests"),
        *_with_own(
            "deploy",
            *_CREATE,
            flag("-d", "--detach", help="return once the containers have started"),
            flag("--wait", help="return once the release has worked"),
            option("--wait-timeout", type=int, default=0, metavar="SECONDS", help="limit of that wait (default 600)"),
            flag("--no-start", help="only create the services"),
            flag("-V", "--renew-anon-volumes", help="start with new anonymous volumes; the old ones go to the trash"),
            flag("--abort-on-container-exit", help="stop all services when a container exits"),
            flag("--abort-on-container-failure", help="stop all services when a container fails"),
            option("--exit-code-from", metavar="SERVICE", help="like --abort-on-container-exit, with its exit status"),
            repeatable("--attach", metavar="SERVICE", help="show only the logs of this service"),
            repeatable("--no-attach", metavar="SERVICE", help="do not show the logs of this service"),
            flag("--attach-dependencies", help="also show the logs of dependencies"),
            *_LOG_FORMAT,
            flag("--timestamps", help="show timestamps"),
            _refused("--always-recreate-deps", way_out="name the dependencies too, and add --force-recreate"),
            _refused("--menu", way_out="use a second terminal"),
            _refused("-w", "--watch", way_out=REFUSED_COMMANDS["watch"]),
            without=_OF_DEPLOY_ALONE,
        ),
        method="DeployApp",
    ),
    _command(
        "create",
        "up:create",
        "Create services, and do not start them.",
        ("create",),
        *_with_own("deploy", *_CREATE, without=_OF_DEPLOY_ALONE),
        method="DeployApp",
    ),
    _command(
        "down",
        "removing:down",
        "Stop and remove services.",
        ("down", "down --volumes --remove-orphans", "down worker"),
        *_with_own(
            "down",
            _FILES_OR_SERVICES,
            flag("-v", "--volumes", help="also move their named volumes to the trash"),
            _REMOVE_ORPHANS,
            option("--rmi", choices=["local", "all"], help="also remove the images without a name in the file, or all"),
            _GRACE,
            _WAIT_LIMIT,
        ),
        method="RemoveApp",
    ),
    _command(
        "rm",
        "removing:rm",
        "Remove stopped services. Their anonymous volumes go to the trash.",
        ("rm --stop --force worker",),
        _SERVICES,
        flag("-f", "--force", help="do not ask", also=("-y", "--yes")),
        flag("-s", "--stop", help="stop them first"),
        flag("-v", "--volumes", help="remove anonymous volumes, which happens in any case"),
        compatibility_flag("-a", "--all"),
        _WAIT_LIMIT,
        method="RemoveApp",
    ),
    _command(
        "start",
        "lifecycle:start",
        "Start stopped services.",
        ("start db",),
        _SERVICES,
        _DETACH,
        TIMEOUT,
        method="StartServices",
    ),
    _command(
        "stop",
        "lifecycle:stop",
        "Stop services until they are started again.",
        ("stop db", "stop -t 120"),
        _SERVICES,
        Option(_GRACE.names, _GRACE.settings, ("--time",)),
        _WAIT_LIMIT,
        _DETACH,
        method="StopServices",
    ),
    _command(
        "restart",
        "lifecycle:restart",
        "Restart services, one after the other.",
        ("restart web",),
        _SERVICES,
        flag("--no-deps", help="do not restart the services that depend on them with `restart: true`"),
        _GRACE,
        _WAIT_LIMIT,
        _DETACH,
        method="RestartTasks",
    ),
    _command(
        "kill",
        "lifecycle:kill",
        "Stop services at once, or send them a signal.",
        ("kill worker", "kill -s HUP proxy"),
        _SERVICES,
        option("-s", "--signal", default="SIGKILL", help="signal name or number (default SIGKILL)"),
        flag("--remove-orphans", help="also the services that the file no longer has"),
        _WAIT_LIMIT,
        method="StopServices",
    ),
    _command(
        "scale",
        "lifecycle:scale",
        "Set the number of containers of services.",
        ("scale web=3",),
        option("counts", metavar="SERVICE=N", nargs="+"),
        _refused("--no-deps", way_out="run `fairway compose up -d --no-deps --scale SERVICE=N SERVICE`"),
        method="ScaleService",
    ),
    _command(
        "wait",
        "following:wait",
        "Wait until the containers of services have exited, and exit with their status.",
        ("wait tests",),
        option("services", metavar="SERVICE", nargs="+"),
        flag("--down-project", help="then remove the app"),
        method="ListApps",
    ),
    _command(
        "run",
        "run:run",
        "Run a one-off command in a new container of a service, as the file describes it now.",
        ("run --rm web rake db:migrate", "run --rm --no-deps -e DEBUG=1 web sh"),
        flag("--build", help="build the images first"),
        _PULL,
        *_QUIET_IMAGES,
        flag("-q", "--quiet", help="do not show progress"),
        flag("-d", "--detach", help="run in the background, and print the container's ID"),
        flag("--rm", help="remove the container when it exits, which happens in any case"),
        _NO_DEPS,
        _REMOVE_ORPHANS,
        *_TERMINAL,
        repeatable("--env-from-file", metavar="FILE", help="set the variables of this file"),
        option("--entrypoint", metavar="COMMAND", help="replace the entrypoint"),
        option("--name", dest="container_name", metavar="NAME", default="", help="a name for the container"),
        repeatable("-l", "--label", metavar="NAME=VALUE", help="set a label"),
        repeatable("-v", "--volume", metavar="SOURCE:TARGET", help="add a mount"),
        repeatable("-p", "--publish", metavar="PORTS", help="publish a port"),
        flag("-P", "--service-ports", help="publish the service's ports"),
        repeatable("--cap-add", metavar="CAPABILITY", help="add a capability"),
        repeatable("--cap-drop", metavar="CAPABILITY", help="drop a capability"),
        _refused("--use-aliases", way_out="other services find the container by its --name"),
        option("--timeout", default="", help=argparse.SUPPRESS),
        option("target", metavar="SERVICE"),
        option("command", metavar="COMMAND", nargs="..."),
        method="DeployApp",
    ),
    _command(
        "exec",
        "entering:execute",
        "Run a command in a running container.",
        ("exec web sh", "exec -T db pg_dump -U postgres shop > shop.sql"),
        *_TERMINAL,
        _INDEX,
        _refused("-d", "--detach", way_out="run `fairway compose run -d SERVICE COMMAND`"),
        _refused("--privileged", way_out="give the service `cap_add` or `privileged`"),
        _SERVICE,
        option("command", metavar="COMMAND", nargs="..."),
        method="Exec",
    ),
    _command(
        "attach",
        "entering:attach",
        "Attach to the main process of a container.",
        ("attach game",),
        _INDEX,
        flag("--no-stdin", help="do not attach standard input"),
        _on_by_default("--sig-proxy", help="forward signals to the process"),
        option("--detach-keys", metavar="KEYS", default="ctrl-p,ctrl-q", help="key sequence for detaching"),
        _SERVICE,
        method="Exec",
    ),
    _command(
        "cp",
        "entering:cp",
        "Copy files out of a running container, or into all running containers of a service.",
        ("cp db:/tmp/shop.sql .", "cp seed.json web:/srv"),
        flag("-a", "--archive", help="keep UIDs and GIDs"),
        flag("-L", "--follow-link", help="follow symbolic links in SOURCE"),
        flag("--all", help="include the containers of `run`"),
        _INDEX,
        option("source", metavar="SOURCE", help="SERVICE:PATH, a local path, or - for a tar archive"),
        option("destination", metavar="DESTINATION", help="the same"),
        method="CopyTo",
    ),
    _command(
        "logs",
        "following:logs",
        "Print the logs of containers.",
        ("logs -f --tail 20", "logs --no-log-prefix db"),
        _SERVICES,
        flag("-f", "--follow", help="follow the logs until all containers have stopped"),
        option("-n", "--tail", metavar="N", default="all", help="number of lines from the end of each log"),
        option("--since", metavar="WHEN", default="", help='start at a time, or a duration ago such as "10m"'),
        option("--until", metavar="WHEN", default="", help="stop at this time"),
        flag("-t", "--timestamps", help="show timestamps"),
        *_LOG_FORMAT,
        _INDEX,
        method="Logs",
    ),
    _command(
        "ps",
        "listing:ps",
        "List containers.",
        ("ps", "ps -q db", "ps --services --status running", "ps --format json"),
        _SERVICES,
        flag("-a", "--all", help="include stopped containers, and those of `run`"),
        flag("-q", "--quiet", help="print only IDs"),
        option("--services", dest="only_services", action="store_true", help="print only the services' names"),
        repeatable("--status", metavar="STATE", help="only containers that are running, restarting, created or exited"),
        option("--filter", metavar="status=STATE", default="", help="the same as --status"),
        _FORMAT,
        flag("--no-trunc", help="do not shorten IDs and commands"),
        _on_by_default("--orphans", help="include the services that the file no longer has"),
        method="ListApps",
    ),
    _command(
        "ls",
        "listing:ls",
        "List projects.",
        ("ls", "ls --all --format json"),
        flag("-a", "--all", help="include stopped projects"),
        flag("-q", "--quiet", help="print only names"),
        option("--filter", metavar="name=PATTERN", default="", help="only projects whose name matches"),
        _TABLE_OR_JSON,
        method="ListApps",
    ),
    _command(
        "port",
        "listing:port",
        "Print the address at which a container's port is published.",
        ("port web 80",),
        _SERVICE,
        option("port", type=int, metavar="PORT"),
        option("--protocol", choices=["tcp", "udp", "sctp"], default="tcp", help="tcp (default), udp or sctp"),
        _INDEX,
        method="ListApps",
    ),
    _command(
        "top", "listing:top", "List the processes of containers.", ("top web",), _SERVICES, method="ListProcesses"
    ),
    _command(
        "volumes",
        "listing:volumes",
        "List named volumes.",
        ("volumes",),
        _SERVICES,
        flag("-q", "--quiet", help="print only names"),
        _FORMAT,
        method="ListApps",
    ),
    _command(
        "stats",
        "listing:stats",
        "Show what containers use, as `fairway stats` does.",
        ("stats --no-stream",),
        _SERVICES,
        flag("--no-stream", help="print the first result and exit"),
        _refused("-a", "--all", way_out="`fairway stats --since 1h` has stopped containers too"),
        _refused("--format", metavar="FORMAT", way_out="use `fairway stats -o json`"),
        compatibility_flag("--no-trunc"),
        method="ReadUsage",
    ),
    _command(
        "events",
        "listing:events",
        "Show the app's events so far, as `fairway events` does.",
        ("events --since 1h",),
        option("--since", metavar="WHEN", default="", help='start at a time, or a duration ago such as "10m"'),
        option("--until", metavar="WHEN", default="", help="stop at this time"),
        _refused("--json", way_out="use `fairway events --app APP --follow -o json`"),
        method="ListApps",
    ),
    _command(
        "images",
        "images:images",
        "List the images of containers.",
        ("images",),
        _SERVICES,
        flag("-q", "--quiet", help="print only IDs"),
        _TABLE_OR_JSON,
        method="ListApps",
    ),
    _command(
        "pull",
        "images:pull",
        "Pull the images of services into the cluster.",
        ("pull", "pull --ignore-pull-failures web"),
        _SERVICES,
        option("--policy", choices=["missing", "always"], help="`missing` pulls only what the cluster lacks"),
        flag("--include-deps", help="also pull the images of dependencies"),
        flag("--ignore-buildable", help="leave out the services that have `build`"),
        flag("--ignore-pull-failures", help="only warn if a pull fails"),
        flag("-q", "--quiet", help="do not show progress"),
        method="PullImage",
    ),
    _command(
        "build",
        "images:build",
        "Build the images of services, and load them into the cluster.",
        ("build", "build --pull --build-arg VERSION=2 web"),
        *_with_own(
            "build",
            _FILES_OR_SERVICES,
            repeatable("--build-arg", metavar="NAME=VALUE", help="set a build argument"),
            flag("--no-cache", help="do not use the build cache"),
            flag("--pull", help="pull newer versions of base images"),
            flag("--with-dependencies", help="also build the images of dependencies"),
            flag("-q", "--quiet", help="do not show the builder's output"),
            BUILDER,
            compatibility_flag("--parallel", "--force-rm"),
            option("--progress", choices=["auto", "tty", "plain", "quiet"], help=argparse.SUPPRESS),
            _refused("--ssh", metavar="KEY", way_out="set `build.ssh` in the file"),
            _refused("--push", way_out=REFUSED_COMMANDS["push"]),
            _refused("-m", "--memory", metavar="BYTES", way_out="limit the builder itself"),
            _refused("--provenance", "--sbom", metavar="VALUE", way_out=_BUILDX),
            _refused("--check", "--print", way_out="use `docker buildx`"),
        ),
        method="LoadImage",
    ),
    _command(
        "config",
        "project:config",
        "Print the merged Compose file with variables resolved. Works without a cluster.",
        ("config", "config --services", "config -q"),
        *(each for command in APPS if command.path == "render" for each in command.options),
        _refused("--resolve-image-digests", "--lock-image-digests", way_out="`fairway image ls` shows the digests"),
        _refused("--models", way_out="Fairway has no `models`"),
    ),
    _command(
        "version",
        "project:version",
        "Print the version of Docker Compose whose commands these are, and Fairway's.",
        ("version --short",),
        option("-f", "--format", choices=["pretty", "json"], default="pretty", help="pretty or json"),
        flag("--short", help="print only the number"),
    ),
)
