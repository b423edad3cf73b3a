"""The commands for the cluster, its hosts, and this program itself."""

from __future__ import annotations

from cli.catalogue.command import (
    DETACH,
    LABEL,
    NODE,
    OUTPUT,
    QUIET,
    TIMEOUT,
    WIDE,
    Command,
    flag,
    option,
    repeated,
)

_REASON = option("--reason", metavar="TEXT", default="", help="tell other operators why; shown by node ls and show")

CLUSTER: tuple[Command, ...] = (
    Command(
        "status",
        "cli.commands.cluster:status",
        "Show the status of the cluster and this host.",
        ("fairway status",),
        (OUTPUT,),
    ),
    Command(
        "init",
        "cli.commands.cluster:init",
        "Create a cluster with this host as its first member.",
        ("fairway init", "fairway init --name prod --address 192.0.2.1"),
        (
            option("--name", default="fairway", help="name of the cluster"),
            option("--address", default="", help="address at which other hosts reach this one"),
            option("--node-name", default="", help="name of this host (default: its host name)"),
            LABEL,
            option("--address-pool", metavar="CIDR", default="", help="address range for tasks"),
            option("--vip-pool", metavar="CIDR", default="", help="address range for services"),
            option("--vxlan-port", metavar="PORT", type=int, default=0, help="UDP port of the overlay (default: 4789)"),
            option(
                "--ipv6-prefix",
                metavar="CIDR",
                default="",
                help="/96 prefix for tasks and services, or none (default: a generated unique local prefix)",
            ),
            option("--encryption", choices=["none", "wireguard"], default="none", help="encrypt traffic between hosts"),
            repeated(
                "--trusted-cidr", metavar="CIDR", help="external network that may reach tasks directly; may be repeated"
            ),
            flag("--strict", help="limit capabilities, profiles and log receivers, and make all join tokens strict"),
            flag("--no-context", help="do not store the operator's certificate in a context"),
            OUTPUT,
        ),
    ),
    Command(
        "join",
        "cli.commands.cluster:join",
        "Join this host to a cluster. To get a token, run 'fairway token create' on a member.",
        ("fairway join 192.0.2.1 --token TOKEN", "fairway join 192.0.2.1 --token - < token-file"),
        (
            option("address", metavar="ADDRESS", help="host or host:port of a voter"),
            option("--token", required=True, help="the join token, or - to read it from standard input"),
            option("--name", default="", help="name of this host (default: its host name)"),
            option("--address", dest="advertise", default="", help="address at which other hosts reach this one"),
            LABEL,
            OUTPUT,
        ),
    ),
    Command(
        "leave",
        "cli.commands.cluster:leave",
        "Remove this host from its cluster and undo its network changes. Drain it first: its tasks are stopped.",
        ("fairway leave", "fairway leave --force"),
        (
            flag("-f", "--force", help="leave even with running tasks or volume data, or as the last member"),
            OUTPUT,
        ),
    ),
    Command(
        "node ls",
        "cli.commands.nodes:ls",
        "List nodes.",
        ("fairway node ls",),
        (QUIET, WIDE),
    ),
    Command(
        "node show",
        "cli.commands.nodes:show",
        "Show the resources, software, conditions and devices of a node.",
        ("fairway node show host-2",),
        (NODE, OUTPUT),
    ),
    Command(
        "node cordon",
        "cli.commands.nodes:cordon",
        "Stop scheduling new tasks on a node. Running tasks stay.",
        ("fairway node cordon host-2 --reason 'disk errors'",),
        (NODE, _REASON, OUTPUT),
    ),
    Command(
        "node drain",
        "cli.commands.nodes:drain",
        "Move all tasks off a node. Each replacement starts before the old task stops.",
        ("fairway node drain host-2", "fairway node drain host-2 --timeout 5m"),
        (NODE, _REASON, DETACH, TIMEOUT, OUTPUT),
    ),
    Command(
        "node activate",
        "cli.commands.nodes:activate",
        "Make a node available again after cordon or drain.",
        ("fairway node activate host-2",),
        (NODE, OUTPUT),
    ),
    Command(
        "node rm",
        "cli.commands.nodes:rm",
        "Remove a node from the cluster. Drain it first, or use --force if it is lost.",
        ("fairway node rm host-2", "fairway node rm --force host-2"),
        (
            NODE,
            flag("-f", "--force", help="remove the node even if it has tasks; they are replaced on other nodes"),
            OUTPUT,
        ),
    ),
    Command(
        "node label",
        "cli.commands.nodes:label",
        "Set (NAME=VALUE) or remove (NAME-) node labels.",
        ("fairway node label host-2 disk=ssd", "fairway node label host-2 disk-"),
        (NODE, option("labels", metavar="NAME=VALUE|NAME-", nargs="+"), OUTPUT),
    ),
    Command(
        "df",
        "cli.commands.garbage:df",
        "Show disk usage of images, logs and volumes.",
        ("fairway df", "fairway df host-2 -v"),
        (
            option("nodes", metavar="NODE", nargs="*", help="limit to these nodes"),
            flag("-v", "--verbose", help="list every item, largest first, with the reason for keeping it"),
            OUTPUT,
        ),
    ),
    Command(
        "prune",
        "cli.commands.garbage:prune",
        "Free disk space on nodes. To remove unused images from the cluster, see 'fairway image prune'.",
        ("fairway prune --dry-run", "fairway prune host-2 --logs"),
        (
            option("nodes", metavar="NODE", nargs="*", help="limit to these nodes"),
            flag("--logs", help="also remove the logs of finished tasks"),
            flag("--volumes", help="also remove the data of volumes that no longer exist in the cluster"),
            flag("--dry-run", help="only print what would be removed"),
            OUTPUT,
        ),
    ),
    Command(
        "net encryption status",
        "cli.commands.encryption:status",
        "Show the encryption state and key age of each host.",
        ("fairway net encryption status",),
        (OUTPUT,),
    ),
    Command(
        "net encryption set",
        "cli.commands.encryption:change",
        "Turn encryption between hosts on or off without interrupting connections.",
        (
            "fairway net encryption set wireguard",
            "fairway net encryption set none",
            "fairway net encryption set wireguard --key-age 24h",
        ),
        (
            option("encryption", choices=["wireguard", "none"], help="wireguard or none"),
            option("--key-age", metavar="DURATION", default="", help="replace keys older than this (default 168h)"),
            DETACH,
            TIMEOUT,
            OUTPUT,
        ),
    ),
    Command(
        "net encryption rotate",
        "cli.commands.encryption:rotate",
        "Replace the keys of all hosts without interrupting connections.",
        ("fairway net encryption rotate",),
        (DETACH, TIMEOUT, OUTPUT),
    ),
    Command(
        "token create",
        "cli.commands.tokens:create",
        "Create a join token. It is shown only once.",
        ("fairway token create", "fairway token create --role worker --valid 1h"),
        (
            option(
                "--role", choices=["voter", "worker"], default="voter", help="role of hosts that join with the token"
            ),
            option("--valid", metavar="DURATION", help="how long the token is valid (default 24h)"),
            option(
                "--uses",
                metavar="N",
                type=int,
                default=0,
                help="maximum number of hosts that may join with the token (default: unlimited)",
            ),
            option(
                "--label",
                metavar="NAME=VALUE",
                action="append",
                default=[],
                help="set a label on hosts that join with the token; may be repeated",
            ),
            flag("--strict", help="hosts may set only self.* labels; by default one use, and 1h for a voter"),
            option("--name", default="", help="name of the token"),
            QUIET,
            OUTPUT,
        ),
    ),
    Command(
        "token ls",
        "cli.commands.tokens:ls",
        "List join tokens.",
        ("fairway token ls",),
        (QUIET, OUTPUT),
    ),
    Command(
        "token revoke",
        "cli.commands.tokens:revoke",
        "Revoke a join token.",
        ("fairway token revoke TOKEN-ID",),
        (option("token", metavar="TOKEN", help="token name or ID"), OUTPUT),
    ),
    Command(
        "context ls",
        "cli.commands.contexts.manage:ls",
        "List contexts.",
        ("fairway context ls",),
        (QUIET, OUTPUT),
    ),
    Command(
        "context create",
        "cli.commands.contexts.manage:create",
        "Create a context for a new admin. Run it as root on a voter; it needs no leader and no working context.",
        (
            "fairway context create",
            "fairway context create prod --label anna --export > prod.json",
            "fairway --context ssh://root@host-1 context create prod",
        ),
        (
            option("name", metavar="NAME", nargs="?", default="", help="name of the context (default: the cluster's)"),
            option(
                "--label", default="", help="part of the admin's name in 'fairway auth ls' (default: the node's name)"
            ),
            option(
                "--address",
                action="append",
                default=[],
                metavar="HOST[:PORT]",
                help="address to try before the voters' own, such as a load balancer (repeatable)",
            ),
            flag("--export", help="print the context for 'fairway context import' instead of storing it"),
            OUTPUT,
        ),
    ),
    Command(
        "context add",
        "cli.commands.contexts.manage:add",
        "Add a context that connects through SSH, as root or as a user with sudo.",
        (
            "fairway context add prod ssh://root@host-1",
            "fairway context add prod ssh://anna@host-1:2222 ssh://anna@host-2",
        ),
        (
            option("name", metavar="NAME"),
            option(
                "urls", metavar="URL", nargs="+", help="ssh://[USER@]HOST[:PORT] of a voter; several are tried in turn"
            ),
        ),
    ),
    Command(
        "context update",
        "cli.commands.contexts.manage:update",
        "Change the addresses of a context. It learns those of the voters by itself.",
        ("fairway context update prod --add-address fairway.example.com:7443",),
        (
            option("name", metavar="CONTEXT"),
            option("--add-address", action="append", default=[], metavar="ADDRESS", help="address to add (repeatable)"),
            option(
                "--remove-address",
                action="append",
                default=[],
                metavar="ADDRESS",
                help="address to remove (repeatable)",
            ),
        ),
    ),
    Command(
        "context use",
        "cli.commands.contexts.manage:use",
        "Set the current context.",
        ("fairway context use prod", "fairway context use --none"),
        (
            option("name", metavar="CONTEXT", nargs="?", default=""),
            flag("--none", help="unset the current context and use the local daemon"),
        ),
    ),
    Command(
        "context rm",
        "cli.commands.contexts.manage:rm",
        "Remove a context.",
        ("fairway context rm prod",),
        (option("name", metavar="CONTEXT"),),
    ),
    Command(
        "context export",
        "cli.commands.contexts.manage:export",
        "Export a context, including its private key, to standard output.",
        ("fairway context export prod > prod.json",),
        (option("name", metavar="CONTEXT"),),
    ),
    Command(
        "context import",
        "cli.commands.contexts.manage:load",
        "Import a context.",
        ("fairway context import prod.json",),
        (
            option("file", metavar="FILE", help="file from 'fairway context export', or - for standard input"),
            option("--name", default="", help="name of the new context (default: its exported name)"),
        ),
    ),
    Command(
        "context dial-stdio",
        "cli.commands.contexts.dial_stdio:run",
        "Connect standard input and output to the daemon of this host. SSH contexts run this command.",
        ("fairway context dial-stdio",),
    ),
    Command(
        "completion",
        "cli.commands.completion:print_script",
        "Generate the completion script for a shell.",
        ("source <(fairway completion bash)", "fairway completion fish > ~/.config/fish/completions/fairway.fish"),
        (option("shell", choices=["bash", "zsh", "fish"]),),
    ),
    Command(
        "schema compose",
        "cli.commands.schema:compose",
        "Print the JSON schema of Compose files, including x-fairway.",
        ("fairway schema compose > compose.schema.json",),
        (),
    ),
    Command("version", "cli.commands.about:version", "Show the version.", ("fairway version",), (OUTPUT,)),
    Command(
        "demo",
        "cli.commands.about:demo",
        "Show a cluster of three hosts on this machine, with an application that survives a power cut. Needs root.",
        ("sudo fairway demo", "sudo fairway demo --down"),
        (
            flag("--down", help="remove everything at the end"),
            flag("--keep", help="leave it running; the default on a terminal"),
        ),
    ),
    Command(
        "lab",
        "cli.commands.about:lab",
        "Run a test cluster on this machine. See 'fairway lab --help'.",
        ("fairway lab up --hosts 3", "fairway lab down"),
        (),
    ),
)
