"""Discovery, keys and tokens, against providers that are broken, slow or merely different."""

from __future__ import annotations

import base64
import functools
import json

import pytest
import trio
import trio.testing
from joserfc import jwk

from daemon.access.oidc.http import REQUEST_S_MAX
from daemon.access.oidc.issuer import FRESH_S, REFETCH_S_MIN, REQUESTS_AT_ONCE_MAX, STALE_S_MAX, Issuer
from daemon.node.errors import Kind, Refused
from proto.oidc_pb2 import OidcProvider
from proto.process import clock
from tests.oidc.fake_provider import CLIENT, ISSUER, FakeProvider, new_key


def on_mock_clock(test):
    @functools.wraps(test)
    def run(*arguments, **fixtures):
        async def inline(function, *given):
            return function(*given)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.to_thread, "run_sync", inline)
            trio.run(
                functools.partial(test, *arguments, **fixtures), clock=trio.testing.MockClock(autojump_threshold=0)
            )

    return run


@pytest.fixture
def fake():
    return FakeProvider()


@pytest.fixture
def issuer(fake):
    return issuer_of(fake)


def issuer_of(fake, secret=""):
    return Issuer(OidcProvider(kind=OidcProvider.KIND_LOGIN, issuer=ISSUER, audience=CLIENT), secret, fake)


async def refusal(awaitable) -> Refused:
    with pytest.raises(Refused) as caught:
        await awaitable
    return caught.value


@pytest.mark.parametrize(
    ("claims", "problem"),
    [
        ({"iss": f"{ISSUER}/"}, ""),
        ({"aud": ["other", CLIENT], "azp": CLIENT}, ""),
        ({"exp": -100}, ""),
        ({"nbf": 100, "iat": 100}, ""),
        ({"iss": f"{ISSUER}/other"}, "was issued by"),
        ({"aud": f"{CLIENT}-2"}, "this cluster expects"),
        ({"aud": None}, "this cluster expects"),
        ({"aud": {CLIENT: 1}}, "this cluster expects"),
        ({"aud": ["other", CLIENT], "azp": "other"}, "issued to the client"),
        ({"sub": ""}, "subject"),
        ({"sub": 7}, "subject"),
        ({"sub": "\ud800"}, "subject"),
        ({"exp": None}, "no valid time"),
        ({"exp": float("nan")}, "no valid time"),
        ({"exp": -200}, "expired"),
        ({"nbf": 200}, "check the leader's clock"),
    ],
)
@on_mock_clock
async def test_claims(fake, issuer, claims, problem):
    times = {name: clock.unix_s() + claims[name] for name in ("exp", "nbf", "iat") if claims.get(name)}
    verifying = issuer.verify(fake.token(**claims | times))
    if problem:
        assert problem in (await refusal(verifying)).message
    else:
        assert (await verifying)["sub"] == "1"


@on_mock_clock
async def test_only_the_providers_private_key_makes_a_token(fake, issuer):
    def part(value):
        return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")

    header, payload, signature = fake.token().split(".")
    shared = jwk.OctKey.import_key(json.dumps(fake.published[0]), {"kid": "one"})
    fake.published.append(shared.as_dict())
    stranger = new_key()
    forged = [
        f"{part({'alg': 'none'})}.{payload}.",
        f"{part({'alg': ['ES256']})}.{payload}.{signature}",
        f"{header}.{fake.token(sub='2').split('.')[1]}.{signature}",
        f"{header}.{part([])}.{signature}",
        f"{part([])}.{payload}.{signature}",
        fake.token(header={"alg": "HS256", "kid": "one"}, key=shared),
        fake.token(header={"alg": "ES256", "jwk": stranger.as_dict(private=False)}, key=stranger),
        fake.token(key=stranger),
        "",
        "a.b.c",
        "x" * 100_000,
    ]
    for token in forged:
        assert (await refusal(issuer.verify(token))).kind is Kind.DENIED, token[:99]


@on_mock_clock
async def test_odd_keys_and_headers_do_not_keep_a_good_token_out(fake, issuer):
    edwards = jwk.generate_key("OKP", "Ed25519", {"kid": "edwards"})
    odd = [{"kty": "AKP"}, {"kty": "RSA", "n": "!"}, {"kty": "EC", "crv": "P-0"}, None, "key"]
    fake.published[:0] = [*odd, new_key().as_dict(private=False), edwards.as_dict(private=False)]
    await issuer.verify(fake.token())
    await issuer.verify(fake.token(header={"alg": "ES256"}))
    await issuer.verify(fake.token(header={"alg": "ES256", "kid": "one", "nonce": "x", "ver": 1}))
    with pytest.warns(match="EdDSA"):
        await issuer.verify(fake.token(header={"alg": "EdDSA", "kid": "edwards"}, key=edwards))


@on_mock_clock
async def test_keys_are_cached_and_an_unknown_one_is_looked_for_at_a_limited_rate(fake, issuer):
    old = fake.token()
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(issuer.verify, old)
    assert len(fake.times("keys")) == 1
    fake.key = new_key("two")
    fake.published.append(fake.key.as_dict(private=False))
    await issuer.verify(fake.token())
    for number in range(20):
        await refusal(issuer.verify(fake.token(key=new_key(str(number)))))
    assert len(fake.times("keys")) == 2
    await trio.sleep(REFETCH_S_MIN)
    fake.key = new_key("two")
    fake.published[1] = fake.key.as_dict(private=False)
    await issuer.verify(fake.token())
    del fake.published[0]
    await trio.sleep(FRESH_S)
    assert "not signed by any key" in (await refusal(issuer.verify(old))).message


@pytest.mark.parametrize("down", ["refusing", "silent", "html"])
@on_mock_clock
async def test_known_keys_serve_for_a_day_while_the_provider_is_down(fake, issuer, down):
    await issuer.check()
    fake.down = down
    await trio.sleep(FRESH_S)
    began, before = trio.current_time(), len(fake.requests)
    for _ in range(5):
        await issuer.verify(fake.token())
    assert (await refusal(issuer.verify(fake.token(key=new_key("two"))))).kind is Kind.UNAVAILABLE
    assert len(fake.requests) == before + 1
    assert trio.current_time() - began < REQUEST_S_MAX + 1
    await trio.sleep(STALE_S_MAX)
    assert (await refusal(issuer.verify(fake.token()))).kind is Kind.UNAVAILABLE
    fake.down = ""
    await trio.sleep(REFETCH_S_MIN)
    await issuer.verify(fake.token())


@on_mock_clock
async def test_requests_to_a_silent_provider_are_bounded(fake, issuer):
    await issuer.check()
    fake.down = "silent"
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(refusal, issuer.begin_login("challenge"))
    assert len(fake.times("device_authorization")) == REQUESTS_AT_ONCE_MAX


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"issuer": "https://other.test"}, "calls itself 'https://other.test'"),
        ({"jwks_uri": "http://login.test/keys"}, "must begin with https"),
        ({"jwks_uri": "http://127.0.0.1/keys"}, "loopback"),
        ({"jwks_uri": f"{ISSUER}/missing"}, "status 404"),
        ({"device_authorization_endpoint": None}, "has no device_authorization_endpoint"),
    ],
)
@on_mock_clock
async def test_a_configuration_that_cannot_work_is_named(fake, issuer, change, problem):
    fake.configuration |= change
    assert problem in (await refusal(issuer.check())).message


@on_mock_clock
async def test_a_device_response_in_an_older_dialect(fake, issuer):
    fake.device = {"device_code": "d", "user_code": "u", "verification_url": "https://go.test", "expires_in": "900"}
    fake.configuration |= {"issuer": f"{ISSUER}/", "scopes_supported": ["openid", "email", "phone"]}
    device = await issuer.begin_login("challenge")
    assert (device.verification_uri, device.expires_in_s, device.interval_s) == ("https://go.test", 900, 5)
    assert fake.scope == "openid email"


@pytest.mark.parametrize("in_form", [False, True])
@on_mock_clock
async def test_the_client_secret_goes_where_the_provider_takes_it(fake, in_form):
    fake.secret, fake.secret_in_form = "a+b c:%", in_form
    await issuer_of(fake, "a+b c:%").begin_login("challenge")
    assert "invalid_client" in (await refusal(issuer_of(fake, "wrong").begin_login("challenge"))).message


@on_mock_clock
async def test_a_provider_that_ignores_basic_at_the_start_of_a_login_gets_the_secret_in_the_form(fake, monkeypatch):
    fake.configuration["token_endpoint_auth_methods_supported"] = ["client_secret_basic", "client_secret_post"]
    secrets = []

    def as_dex(path, form, authorization):
        secrets.append(form.get("client_secret"))
        return 200, fake.device

    monkeypatch.setattr(fake, "_post", as_dex)
    await issuer_of(fake, "secret").begin_login("challenge")
    assert secrets == ["secret"]


@on_mock_clock
async def test_userinfo_adds_claims_only_about_the_same_person(fake, issuer):
    tokens = {"id_token": fake.token(groups=["own"], email="a@corp.test"), "access_token": "access"}
    fake.only_in_userinfo = {"team": "red", "email": "b@else.test", "email_verified": True}
    assert "team" not in await issuer.person(tokens, ["groups"])
    claims = await issuer.person(tokens, ["groups", "team"])
    assert (claims["groups"], claims["team"], claims.get("email_verified")) == (["own"], "red", None)
    fake.person["sub"] = "2"
    assert "somebody other" in (await refusal(issuer.person(tokens, ["team"]))).message


@on_mock_clock
async def test_an_error_does_not_repeat_the_refresh_token(issuer):
    assert "sesame" not in (await refusal(issuer.refresh("sesame"))).message
