"""Declares the commands for logging in with OpenID Connect.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.auth import ADDRESS, GRANT
from cli.catalogue.command import OUTPUT, QUIET, Command, flag, option, repeatable

_LOGIN = "cli.commands.auth.login:"
_PROVIDERS = "cli.commands.auth.providers:"
_PROVIDER = option("name", metavar="PROVIDER", help="name of the provider")
_RULE = option("name", metavar="RULE", help="name of the rule")
_DISPLAY_OPTIONS = (ADDRESS, flag("-q", "--quiet", help="print only the link"), OUTPUT)
_SETTINGS = (
    option(
        "--client-id",
        "--audience",
        metavar="ID",
        help="the client's ID at the provider; for pipelines, the audience (default: one for this cluster)",
    ),
    option("--client-secret-file", metavar="FILE", help="file with the client's secret, or - for standard input"),
    option("--ca-file", metavar="FILE", help="trust only these CAs for the provider's HTTPS"),
    repeatable("--scope", metavar="SCOPE", help="ask for this scope instead of the usual ones; may be repeated"),
    option(
        "--groups-claim", metavar="CLAIM", help="claim with the groups, such as realm_access.roles (default groups)"
    ),
    option("--name-claim", metavar="CLAIM", help="claim to name accounts after (default preferred_username)"),
    option("--valid", metavar="DURATION", help="lifetime of certificates, from 5m to 24h (default 1h)"),
    flag("--no-check", help="store the settings without contacting the issuer"),
)

OIDC: tuple[Command, ...] = (
    Command(
        "auth login",
        f"{_LOGIN}login",
        "Log in at an identity provider, as a person or as a pipeline, and switch to the new context.",
        ("fairway auth login fairway-login-...", "fairway auth login"),
        (
            option("link", metavar="LINK", nargs="*", help="default: $FAIRWAY_LOGIN, or that of the current context"),
            option("--name", metavar="CONTEXT", default="", help="name of the context (default: the cluster's name)"),
            option(
                "--id-token-file", metavar="FILE", default="", help="a pipeline's ID token, or - for standard input"
            ),
            ADDRESS,
            OUTPUT,
        ),
        method="GetCluster",
    ),
    Command(
        "auth logout",
        f"{_LOGIN}logout",
        "Remove the context of a login, and revoke its refresh token at the provider.",
        ("fairway auth logout",),
        (OUTPUT,),
        method="GetCluster",
    ),
    Command(
        "auth provider create",
        f"{_PROVIDERS}create",
        "Register an OpenID Connect provider for people or for pipelines.",
        (
            "fairway auth provider create corp --issuer https://login.example.com --client-id fairway",
            "fairway auth provider create github --type github",
        ),
        (
            _PROVIDER,
            option("--type", choices=["login", "github", "gitlab"], default="login", help="default: login, for people"),
            option(
                "--issuer", metavar="URL", default="", help="default for pipelines: that of github.com or gitlab.com"
            ),
            *_SETTINGS,
            *_DISPLAY_OPTIONS,
        ),
    ),
    Command(
        "auth provider update",
        f"{_PROVIDERS}update",
        "Change settings of a provider. An empty value restores the default.",
        ("fairway auth provider update corp --client-secret-file secret.txt",),
        (
            _PROVIDER,
            *_SETTINGS,
            flag("--new-link", help="replace the key of the link, and of all refresh tokens"),
            *_DISPLAY_OPTIONS,
        ),
    ),
    Command("auth provider ls", f"{_PROVIDERS}ls", "List providers.", ("fairway auth provider ls",), (QUIET, OUTPUT)),
    Command(
        "auth provider show",
        f"{_PROVIDERS}show",
        "Show a provider, its rules, and the link to log in with.",
        ("fairway auth provider show corp", "fairway auth provider show github -q"),
        (_PROVIDER, *_DISPLAY_OPTIONS),
    ),
    Command(
        "auth provider rm",
        f"{_PROVIDERS}remove",
        "Remove a provider with its rules and accounts.",
        ("fairway auth provider rm corp",),
        (_PROVIDER, OUTPUT),
    ),
    Command(
        "auth rule create",
        f"{_PROVIDERS}create_rule",
        "Grant a role to the people or jobs that meet all conditions. In patterns, * stops at / and ** does not.",
        (
            "fairway auth rule create devs --provider corp --group shop-devs --role developer --tenant shop",
            "fairway auth rule create ci --provider github --repository acme/shop --branch main --role deployer",
        ),
        (
            _RULE,
            option("--provider", metavar="PROVIDER", required=True, help="whose tokens the rule applies to"),
            option("--group", metavar="GROUP", help="people in this group"),
            option("--repository", metavar="PATTERN", help="jobs of this repository, as OWNER/NAME"),
            option("--branch", metavar="PATTERN", help="jobs for this branch"),
            option("--tag", metavar="PATTERN", help="jobs for this tag"),
            option("--environment", metavar="PATTERN", help="jobs that deploy to this environment"),
            repeatable("--claim", metavar="NAME=PATTERN", help="tokens with this claim; may be repeated"),
            *GRANT,
            OUTPUT,
        ),
    ),
    Command(
        "auth rule ls",
        f"{_PROVIDERS}ls_rules",
        "List rules; with --tenant, those that grant a role in that tenant.",
        ("fairway auth rule ls",),
        (option("--provider", metavar="PROVIDER", default="", help="only those of this provider"), QUIET, OUTPUT),
    ),
    Command(
        "auth rule rm",
        f"{_PROVIDERS}remove_rule",
        "Remove a rule. Everybody who had its grant loses it at once.",
        ("fairway auth rule rm devs",),
        (_RULE, OUTPUT),
    ),
)
