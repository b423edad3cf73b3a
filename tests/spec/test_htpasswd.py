"""A hash is never taken for a password, and what may be a slip is named."""

from __future__ import annotations

import pytest

from spec.http.htpasswd import read_users, scheme_of, sha1_of
from tests.proxy.passwords import HASHES

BCRYPT, APR1, SHA = HASHES["2y"], HASHES["apr1"], HASHES["sha"]
TAIL = "c2FsdHNhbHQ$RdescudvJCsgt3ubb2dWRWJTmaaJObG"


@pytest.mark.parametrize("user", HASHES)
def test_a_hash_is_found_however_its_line_was_written(user):
    for line in (
        "ann:%s",
        "ann:%s \t",
        " ann : %s",
        "ann:%s:Ann: sales",
        "  # staff\r\n\r\nann:%s\r\n",
        "\ufeffann:%s",
    ):
        for encoding in ("utf-8", "utf-16"):
            users = read_users((line % HASHES[user]).encode(encoding))
            assert (users.problems, users.warnings, list(users.hashes)) == ([], [], ["ann"])
            assert users.hashes == read_users(f"ann:{HASHES[user]}".encode()).hashes
            assert scheme_of(users.hashes["ann"]) and users.hashes["ann"] != sha1_of(HASHES[user].encode())


@pytest.mark.parametrize(
    "rest",
    [
        *(BCRYPT[:-1], APR1[:-3], SHA[:-1], SHA.lower(), f"{BCRYPT} # Ann", f'"{BCRYPT}"', f"!{HASHES['sha512']}"),
        *(f"{APR1},bob:{APR1}", BCRYPT.replace("$", r"\$"), BCRYPT.replace("2y", "2x"), BCRYPT.replace("$04", "$16")),
        *(f"$argon2id$v=19$m=65536,t=2,p=1${TAIL}", f"$$argon2id$$v=19$${TAIL}", f"$y$j9T${TAIL}", f"$P$B{TAIL}"),
        *(f"$pbkdf2-sha256$29000${TAIL}", f"pbkdf2_sha256$600000${TAIL}", f"{{PBKDF2-SHA256}}{TAIL}", f"{{MD5}}{TAIL}"),
        *(HASHES["sha512"].replace("=1000", "=1000001"), "realm:098f6bcd4621d373cade4e832627b4f6", "*", "!", "{PLAIN}"),
    ],
)
def test_other_and_damaged_hashes_are_refused_and_let_nobody_in(rest):
    users = read_users(f"bob:right\nann:{rest}".encode())
    assert list(users.hashes) == ["bob"] and users.problems[0].startswith("line 2 has a hash that")


@pytest.mark.parametrize("rest", ["abNANd1rDfiNc", "abqe22voIMX3k ", "abqe22voIMX3k:Ann", "_J9..rasmBYk8r9AiWNc"])
def test_crypt_is_refused(rest):
    (problem,) = read_users(f"ann:{rest}".encode()).problems
    assert "line 1 looks like a hash of crypt(3)" in problem and "{PLAIN}" in problem and rest[:8] not in problem


@pytest.mark.parametrize(
    ("password", "warning"),
    [
        ("secret:Bob from sales", "second colon"),
        ("secret ", "white space"),
        (" secret", "white space"),
        ("098f6bcd4621d373cade4e832627b4f6", "looks like a hash"),
        *((each, "") for each in ("pä$$wörd", "$Money$", "thirteenchars!", "a#b", "correcthorse1", "{a}b")),
    ],
)
def test_a_password_stays_as_it_is(password, warning):
    users = read_users(f"ann:{password}\r\n".encode())
    assert users.hashes == {"ann": sha1_of(password.encode())} and not users.problems and not users.needs_newer_build
    assert [warning in each for each in users.warnings] == [True] * bool(warning)


def test_plain_marks_a_password_that_looks_like_a_hash():
    users = read_users(b"ann:{PLAIN}abNANd1rDfiNc")
    assert (users.hashes, users.problems) == ({"ann": sha1_of(b"abNANd1rDfiNc")}, [])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("ann:a\n# b\nann :b", "lines 1 and 3 have the same user"),
        ("ann", "line 1 is not"),
        ("a\x01b:c", "line 1 is not"),
        (f"ann:{SHA}\rbob:{SHA}", "carriage return"),
        ("# ann:a\n", "has no users"),
    ],
)
def test_a_wrong_line_is_named(text, problem):
    assert problem in read_users(text.encode()).problems[0]


def test_what_older_builds_would_misread_is_known():
    assert not read_users(f"# staff\r\nann:{SHA}\r\n \r\nbob:secret\n".encode()).needs_newer_build
    for line in (f"a:{BCRYPT}", f"a:{HASHES['label']}", f"a:{SHA} ", f"a:{SHA}:Ann", "a:{PLAIN}b", " # c\na:b"):
        assert read_users(line.encode()).needs_newer_build, line
