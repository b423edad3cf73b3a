"""Reads basic authentication users in the formats of Apache, nginx, Traefik and Caddy.

Error messages never quote the file.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, field

from spec.encodings import decoded

SHA1 = "{SHA}"
PLAIN = "{PLAIN}"
BCRYPT_COST_MAX = 15  # takes about two seconds
ROUNDS_MAX = 1_000_000  # takes about two seconds
_CRYPT64 = "[./0-9A-Za-z]"
_B64 = "[+/0-9A-Za-z]"
_ROUNDS = r"(?:rounds=(?P<rounds>[1-9][0-9]{3,8})\$)?"
_DES = rf"{_CRYPT64}{{12}}[.26AEIMQUYcgkosw]"  # the last character encodes only four bits
# The keys are passlib's scheme names.
SCHEMES = {
    "ldap_sha1": re.compile(rf"\{{SHA\}}{_B64}{{27}}="),
    "ldap_salted_sha1": re.compile(rf"\{{SSHA\}}(?:{_B64}{{4}}){{8,11}}(?:{_B64}{{4}}|{_B64}{{3}}=|{_B64}{{2}}==)?"),
    "bcrypt": re.compile(rf"\$2[aby]\$(?P<cost>0[4-9]|[1-3][0-9])\${_CRYPT64}{{53}}"),
    "apr_md5_crypt": re.compile(rf"\$apr1\${_CRYPT64}{{0,8}}\${_CRYPT64}{{21}}[./01]"),
    "md5_crypt": re.compile(rf"\$1\${_CRYPT64}{{0,8}}\${_CRYPT64}{{21}}[./01]"),
    "sha256_crypt": re.compile(rf"\$5\${_ROUNDS}{_CRYPT64}{{0,16}}\${_CRYPT64}{{43}}"),
    "sha512_crypt": re.compile(rf"\$6\${_ROUNDS}{_CRYPT64}{{0,16}}\${_CRYPT64}{{86}}"),
    "ldap_des_crypt": re.compile(rf"\{{CRYPT\}}{_DES}"),
}
_OTHER_HASH = re.compile(
    r"""
    ^\$[0-9a-z]{1,8}\$ | ^\{[A-Z0-9]+\}
    | \$\$?(?:2[abxy]?|apr1|[156y]|argon2\w+)\\?\$\S{20} | \{(?i:S?SHA|S?MD5|PBKDF2|B?CRYPT|ARGON2)[\w-]*\}\S{13}
    | ^\$\$?(?:[PHS]|pbkdf2[\w-]*|bcrypt-sha256|scrypt|md5,rounds=\d+)\$\S{20}
    | ^(?:pbkdf2|scrypt|argon2)[\w:]*\$\S{20}
    | ^[^:]+:[0-9a-f]{32}$  # from htdigest
    | ^(?:\*|!!?)$  # a locked account
    """,
    re.VERBOSE,
)
_DES_LIKE = re.compile(rf"{_DES}|_{_CRYPT64}{{18}}[.26AEIMQUYcgkosw]")
_DIGEST_LIKE = re.compile(rf"(?i:[0-9a-f]{{32}}|[0-9a-f]{{40}}|[0-9a-f]{{64}})|{_B64}{{27}}=")
_ADVICE = "make the line with `htpasswd -nB USER`"
_IF_PASSWORD = f"If it is a password, write {PLAIN} before it"


@dataclass
class Users:
    """Holds a parsed htpasswd file.

    `hashes` maps each user to a hash in one of SCHEMES. `needs_newer_build` is true if older builds of Fairway (below
    feature level 7, a version of the cluster's data) would misread the file.
    """

    hashes: dict[str, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    needs_newer_build: bool = False


def scheme_of(hashed: str) -> str:
    """Returns the name of the hash's scheme, or "" if it is unknown."""
    return next((name for name, pattern in SCHEMES.items() if pattern.fullmatch(hashed)), "")


def sha1_of(password: bytes) -> str:
    return SHA1 + base64.b64encode(hashlib.sha1(password).digest()).decode()  # noqa: S324 - Envoy supports no other hash


def read_users(content: bytes) -> Users:
    """Parses an htpasswd file, collecting the problems of invalid lines. Raises ValueError if it is not text."""
    users = Users()
    line_numbers = dict[str, int]()
    for number, line in enumerate(decoded(content, len(content)).split("\n"), start=1):
        name, _, rest = line.removesuffix("\r").partition(":")
        user = name.strip().removeprefix("\ufeff")  # the BOM of an appended file
        users.needs_newer_build |= user != name and bool(line.strip())
        if not line.strip() or user.startswith("#"):
            continue
        if not user or not rest or re.search(r"[\x00-\x1f\x7f]", user):
            users.problems.append(f"line {number} is not USER:HASH or USER:PASSWORD")
        elif line_numbers.setdefault(user, number) != number:
            users.problems.append(f"lines {line_numbers[user]} and {number} have the same user; remove one")
        elif hashed := _hash_in(rest, f"line {number}", users):
            users.hashes[user] = hashed
    if not users.hashes and not users.problems:
        users.problems.append("has no users")
    return users


def _hash_in(rest: str, line_label: str, users: Users) -> str:
    """Returns the hash for `rest`, the text after "USER:", or "" if unusable. A colon after a hash starts a comment."""
    if "\r" in rest.rstrip():
        users.problems.append(f"{line_label} has a carriage return without a line feed; save the file with LF or CRLF")
    if rest.startswith(PLAIN) and (password := rest.removeprefix(PLAIN)):
        users.needs_newer_build = True
        return _hash_password(password, line_label, users)
    first_field = rest.partition(":")[0].strip()
    hashed = _unwrapped(first_field)
    if scheme := scheme_of(hashed):
        users.needs_newer_build |= hashed != rest or not hashed.startswith(SHA1)
        cost_parameters = next(SCHEMES[scheme].finditer(hashed)).groupdict()
        if (
            int(cost_parameters.get("cost") or 0) <= BCRYPT_COST_MAX
            and int(cost_parameters.get("rounds") or 0) <= ROUNDS_MAX
        ):
            return hashed
        limit = f"a cost of {BCRYPT_COST_MAX}" if scheme == "bcrypt" else f"{ROUNDS_MAX} rounds"
        users.problems.append(f"{line_label} has a hash that takes too long to check; the limit is {limit}")
        return ""
    if _OTHER_HASH.search(rest.strip()):
        users.problems.append(
            f"{line_label} has a hash that the proxy cannot check, as it is damaged or of another kind; {_ADVICE}. "
            f"{_IF_PASSWORD}"
        )
        return ""
    # A value that looks like a hash is still treated as a password below, since a stored file may rely on that.
    if _DES_LIKE.fullmatch(first_field):
        users.problems.append(f"{line_label} looks like a hash of crypt(3) (`htpasswd -d`); {_ADVICE}. {_IF_PASSWORD}")
    elif _DIGEST_LIKE.fullmatch(first_field):
        users.warnings.append(
            f"{line_label} looks like a hash of no known kind, and is taken as a password. {_IF_PASSWORD}"
        )
    return _hash_password(rest, line_label, users)


def _unwrapped(text: str) -> str:
    """Undoes the doubled $ of Compose labels, older Caddy's Base64 around bcrypt, and LDAP's {CRYPT} prefix."""
    if re.fullmatch(rf"JDJ{_B64}{{77}}", text):
        return base64.b64decode(text).decode("latin-1")
    text = re.sub(r"^\{CRYPT\}(?=\$)", "", text)
    return text.replace("$$", "$") if text.startswith("$$") else text


def _hash_password(password: str, line_label: str, users: Users) -> str:
    if ":" in password:
        users.warnings.append(f"{line_label} has a second colon; it and what follows are part of the password")
    if password != password.strip():
        users.warnings.append(f"{line_label} has white space around the password, which is part of it")
    return sha1_of(password.encode())
