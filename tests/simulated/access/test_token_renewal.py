"""`auth token renew`: a new secret with the same grants, and the end of the old one."""

from __future__ import annotations

import json

import grpc
import pytest

from connection.failure import EXIT_FAILED, EXIT_USAGE
from daemon.access.token_renewal import OLD_SECRETS_MAX
from daemon.monitoring.metrics.scrapers import check_scraper
from proto.accounts_api_pb2 import RenewTokenRequest
from proto.accounts_pb2 import Account, Revocation
from proto.formats import tickets
from proto.metrics_pb2 import CheckScraperRequest
from tests.simulated.access.accounts import add_account, create_token, grant, with_token
from tests.simulated.audit.records import records
from tests.simulated.builds import run_older_build

RENEW = ("auth", "token", "renew")


def renew(cluster, *options: str) -> str:
    return cluster.fairway(*RENEW, "ci", *options, "-q").stdout.strip()


def works(cluster, token: str) -> bool:
    """Both at the API and at the metrics port."""
    with with_token(token):
        done = cluster.fairway("ls", ok=False)
    ticket, now_unix_ms = tickets.decode(tickets.TOKEN, token), cluster.hosts[0].clock.unix_ns() // 1_000_000
    scraper = CheckScraperRequest(kind="account", name=ticket.account_id, secret=ticket.secret)
    assert done.returncode == (EXIT_FAILED if check_scraper(cluster.store, scraper, now_unix_ms).refusal else 0)
    return not done.returncode


def account(cluster, name: str = "ci") -> Account:
    return cluster.store.table(Account).unique("name", name)


def test_the_old_secret_works_until_the_overlap_ends(cluster):
    old = create_token(cluster, "ci", "--role", "viewer", "--valid", "2d")
    cluster.fairway("auth", "grant", "ci", "--role", "deployer", "--tenant", "default", "--app", "web")
    before = account(cluster)
    cluster.sleep(30)
    done = cluster.fairway(*RENEW, "ci", "--overlap", "1m")
    new, after = done.stdout.strip(), account(cluster)
    assert "The old secret works until" in done.stderr and new not in done.stderr
    assert after.grants == before.grants
    assert after.expires_unix_ms - before.expires_unix_ms == pytest.approx(30_000, abs=1000)
    (record,) = records(cluster, action="renew-token")
    assert record["target"] == "ci" and new not in json.dumps(record)

    cluster.wait_leader().kill_daemon()
    cluster.sleep(10)
    cluster.make_whole()
    with with_token(old):
        assert "this token was renewed" in cluster.fairway("ls").stderr
    with with_token(new):
        assert not cluster.fairway("ls").stderr and cluster.json("auth", "whoami")["actor"] == "token/ci"
    assert works(cluster, old)
    cluster.sleep(50)
    assert works(cluster, new) and not works(cluster, old)
    cluster.wait_stored(lambda: account(cluster, "ci:old-1") is None, "the old account is removed", 700)
    assert cluster.store.get(Revocation, before.meta.id).expires_unix_ms == before.expires_unix_ms
    assert works(cluster, new)


@pytest.mark.parametrize(("overlap", "seconds"), [("0", 0), ("20s", 20)])
def test_streams_of_the_old_secret_end_with_it(single, overlap, seconds):
    with with_token(create_token(single, "ci", "--role", "viewer")):
        following = single.start("events", "--follow")
        single.sleep(2)
    assert not following.done
    renew(single, "--overlap", overlap)
    assert seconds - 1 <= single.wait(lambda: following.done, "the stream ends") <= seconds + 5
    assert following.result().returncode == EXIT_FAILED


def test_a_repeated_renewal_keeps_the_secret_in_use_and_no_overlap_ends_all(single):
    secrets = [create_token(single, "ci", "--role", "viewer"), *(renew(single) for _ in range(OLD_SECRETS_MAX))]
    assert all(works(single, each) for each in secrets)
    assert "`fairway auth revoke ci:old-1`" in single.fairway(*RENEW, "ci", ok=False).stderr
    assert "only an old secret" in single.fairway("auth", "revoke", secrets[0]).stderr
    secrets.append(renew(single))
    assert [works(single, each) for each in secrets] == [False] + [True] * (OLD_SECRETS_MAX + 1)
    reply = single.json(*RENEW, "ci", "--overlap", "0")
    assert not int(reply["overlap_ends_unix_ms"]) and not reply["account"]["secret_sha256"]
    assert works(single, reply["text"]) and not any(works(single, each) for each in secrets)


@pytest.mark.parametrize("verb", ["revoke", "rm"])
def test_revoking_ends_every_secret(single, verb):
    secrets = create_token(single, "ci", "--role", "viewer"), renew(single), renew(single)
    single.fairway("auth", verb, "ci")
    assert not any(works(single, each) for each in secrets) and len(single.store.table(Revocation)) == 3
    assert ("was revoked" if verb == "revoke" else "there is no account") in single.fairway(
        *RENEW, "ci", ok=False
    ).stderr


def test_an_old_secret_has_the_grants_of_its_token(single):
    old = create_token(single, "ci", "--role", "admin")
    renew(single)
    single.fairway("auth", "grant", "ci", "--role", "viewer")
    with with_token(old):
        assert "lacks the right 'admin'" in single.fairway(*RENEW, "ci", ok=False).stderr
    for command in (("auth", "grant", "ci:old-1", "--role", "admin"), (*RENEW, "ci:old-1")):
        assert "the old secret of a renewed token" in single.fairway(*command, ok=False).stderr


def test_an_old_secret_ends_after_an_older_leader_has_revoked_its_token(single, monkeypatch):
    old = create_token(single, "ci", "--role", "viewer")
    renew(single, "--overlap", "30d")
    with monkeypatch.context() as patched:
        patched.setattr("daemon.access.accounts.old_secrets_of", lambda *_: [])
        single.fairway("auth", "revoke", "ci")
    assert works(single, old)
    single.sleep(601)
    assert not works(single, old)


def test_a_revocation_names_what_an_ended_secret_created_and_not_the_token_itself(single):
    with with_token(old := create_token(single, "ci", "--role", "admin")):
        new = renew(single)
    with with_token(old):
        create_token(single, "other", "--role", "viewer")
    with with_token(new):
        renew(single, "--overlap", "0")
    assert "token/ci created other, which" in single.fairway("auth", "revoke", "ci").stderr


def test_an_expired_token_is_renewed_without_reviving_its_secret(single):
    old = create_token(single, "ci", "--role", "viewer", "--valid", "10s")
    single.sleep(11)
    done = single.fairway(*RENEW, "ci", "--valid", "never")
    assert "The old secret no longer works" in done.stderr
    assert works(single, done.stdout.strip()) and not works(single, old)
    renew(single)
    assert account(single).expires_unix_ms == 0 < account(single, "ci:old-1").expires_unix_ms


@pytest.mark.parametrize(("first", "second"), [("20s", "1d"), ("1d", "20s")])
def test_an_overlap_outlasts_neither_secret(single, first, second):
    old = create_token(single, "ci", "--role", "viewer", "--valid", first)
    assert "the overlap ends early" in single.fairway(*RENEW, "ci", "--valid", second, "--overlap", "1h").stderr
    single.sleep(21)
    assert not works(single, old)


def test_what_cannot_be_renewed_changes_nothing(single):
    create_token(single, "ci", "--role", "developer")
    anna, before = add_account(single, "anna", grant("developer"), grant("admin", "default")), account(single)
    assert "lacks the right 'admin'" in anna.fairway(*RENEW, "ci", ok=False).stderr
    for name in ("anna", "admin"):
        assert "is not a token" in single.fairway(*RENEW, name, ok=False).stderr
    for options in (("--overlap", "5"), ("--overlap", "never"), ("--valid", "0s")):
        assert single.fairway(*RENEW, "ci", *options, ok=False).returncode == EXIT_USAGE
    with pytest.raises(grpc.aio.AioRpcError, match="ten years at most"):
        single.call(single.control().RenewToken, RenewTokenRequest(name="ci", overlap_ms=-1))
    again = single.fairway("auth", "token", "create", "ci", "--role", "viewer", ok=False)
    assert "`fairway auth token renew ci`" in again.stderr and account(single) == before


def test_an_overlap_needs_a_build_that_knows_it_on_every_voter(cluster):
    old = create_token(cluster, "ci", "--role", "viewer")
    run_older_build(cluster, cluster["host-3"])
    assert "fairway on host-3 is too old" in cluster.fairway(*RENEW, "ci", ok=False).stderr
    assert works(cluster, renew(cluster, "--overlap", "0")) and not works(cluster, old)


def test_a_renewed_token_keeps_the_addresses_that_it_was_given(single):
    def hosts(token: str) -> list[str]:
        return [each.host for each in tickets.decode(tickets.TOKEN, token).addresses]

    create_token(single, "ci", "--role", "viewer", "--address", "api.example.test")
    assert hosts(renew(single)) == ["api.example.test"]
    assert hosts(renew(single, "--address", "new.example.test")) == hosts(renew(single)) == ["new.example.test"]
