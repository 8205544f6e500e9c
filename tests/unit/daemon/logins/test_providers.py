"""The supervisor's side of logins, between a worker's channel and a scripted provider."""

import asyncio
import base64
import json
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from datetime import UTC, datetime
from email.utils import formatdate
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from balancer.config import model
from balancer.config.model import Jwt, Oidc, Provider
from balancer.daemon.logins import callback_probes, findings, known_provider, oidc_client, provider_http, providers
from balancer.daemon.logins.documents import ProviderError, missing_claims, read_metadata
from balancer.daemon.messages.worker import Message, Prepare
from balancer.health.standing import HealthState, Standing
from balancer.protocols.logins.messages import LoginReport, ProviderState, RedeemCode, Redeemed, Stage, WantProvider
from balancer.transport.ipc.message_channel import Channel, pair
from balancer.transport.tls.certificate_authority import Authority
from tests.support.running.polling import until

DISCOVERY = "/.well-known/openid-configuration"
CALLBACK = "https://shop.test/oauth2/callback"
ID_TOKEN = "e30." + base64.urlsafe_b64encode(b'{"sub":"al","realm":{"roles":[]}}').decode().rstrip("=") + ".c2ln"
CLOSES = 0  # as a status


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RENEW_GAP", "BACKOFF_MIN", "BACKOFF_MAX"):
        monkeypatch.setattr(known_provider, name, 0.01)
    monkeypatch.setattr(callback_probes, "PROBE_GAP", 0.01)


def metadata(base: str, **changes: object) -> dict[str, object]:
    urls = {f"{name}_endpoint": f"{base}/{name}" for name in ("authorization", "token", "userinfo", "end_session")}
    return {"issuer": base, "jwks_uri": f"{base}/keys", **urls, **changes}


def keys(name: str) -> tuple[int, object]:
    return 200, {"keys": [{"kty": "RSA", "kid": name}]}


class Scene:
    def __init__(self, folder: Path) -> None:
        self.answers: dict[str, tuple[int, object]] = {
            "/keys": keys("first"),
            "/token": (200, {"id_token": ID_TOKEN, "access_token": "access"}),
            "/userinfo": (200, {"sub": "al"}),
            "/authorization": (302, ""),
        }
        self.fields, self.port, self.provider = "", 0, Provider()
        self.requests: list[tuple[str, str, dict[str, str]]] = []  # path, head and form
        self.answering = asyncio.Event()
        self.answering.set()
        self.sent: list[ProviderState] = []
        self.unhealthy: set[int] = set()
        self.file = folder / "providers.json"
        self.providers = providers.Providers(self.file, self._standing, self.sent.append)
        self.worker, self.supervisor = (
            Channel[Message](end, Message, received=self._received, lost=lambda _: None) for end in pair()
        )

    def _standing(self, slot: int) -> Standing:
        return Standing(slot, HealthState.DOWN if slot in self.unhealthy else HealthState.UP, 1)

    def _received(self, received: Any) -> None:
        self.providers.received(received)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            form = await reader.readexactly(int(head.partition("content-length:")[2] or 0))
            path = head.partition(" HTTP/")[0].split()[-1].partition("?")[0]
            self.requests.append((path, head, dict(parse_qsl(form.decode()))))
            status, document = self.answers[path]
            await self.answering.wait()
            body = json.dumps(document)
            if status != CLOSES and not writer.is_closing():
                writer.write(f"HTTP/1.1 {status} X\r\n{self.fields}Content-Length: {len(body)}\r\n\r\n{body}".encode())

    async def restart(self) -> None:
        await self.providers.close()
        self.providers = providers.Providers(self.file, self._standing, self.sent.append)

    def generation(self, **logins: Any) -> Prepare:
        match = model.Match(hosts=("shop.test", "wiki.test"))
        route = model.Route(name="r", match=match, action=model.PoolAction(pool="app"), **logins)
        return Prepare(1, model.Config(listeners=(), routes=(route,), pools=()), ())

    async def start(self, files: dict[str, bytes] | None = None, **settings: Any) -> ProviderState:
        login = Oidc(provider=self.provider, client_id="shop", **settings)
        self.providers.configure(replace(self.generation(oidc=login), files=files or {}))
        return await self.want()

    async def want(self, *, renew: bool = False) -> ProviderState:
        reply = await self.worker.request(WantProvider(self.provider, renew), timeout=30)
        assert isinstance(reply, ProviderState)
        return reply

    async def redeem(self, *claims: str) -> Redeemed:
        reply = await self.worker.request(RedeemCode(self.provider, "shop", "c0de", "v", CALLBACK, claims), timeout=30)
        assert isinstance(reply, Redeemed)
        return reply

    async def report(self, stage: Stage, detail: str = CALLBACK) -> None:
        self.worker.send(LoginReport(self.provider, "shop", stage, detail))
        await self.want()  # messages are handled in order

    def count(self, path: str) -> int:
        return sum(each[0] == path for each in self.requests)

    def kinds(self) -> list[str]:
        return [each.kind for each in self.providers.problems()]


@asynccontextmanager
async def running(folder: Path, tls: ssl.SSLContext | None = None) -> AsyncIterator[Scene]:
    scene, errors = Scene(folder), list[object]()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    server = await asyncio.start_server(scene.serve, "127.0.0.1", 0, ssl=tls)
    scene.port = server.sockets[0].getsockname()[1]
    scene.provider = Provider(issuer=f"{'https' if tls else 'http'}://127.0.0.1:{scene.port}")
    scene.answers[DISCOVERY] = 200, metadata(scene.provider.issuer)
    try:
        yield scene
    finally:
        scene.answering.set()
        await scene.providers.close()
        for each in (scene.worker, scene.supervisor, server):
            each.close()
    assert not errors


def certified(folder: Path, host: str) -> tuple[ssl.SSLContext, dict[str, bytes]]:
    authority = Authority.create(datetime.now(UTC))
    issued = authority.member("provider", [host], datetime.now(UTC))
    (folder / "pair").write_bytes(issued.certificate + issued.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "pair")
    return context, {"ca": authority.certificate}


# ---- discovery and keys


async def test_workers_get_each_change_once(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        state = await scene.start()
        assert json.loads(state.keys) == keys("first")[1]
        assert await scene.want(renew=True) == state
        assert (scene.sent, scene.count(DISCOVERY), scene.count("/keys")) == ([state], 1, 2)


async def test_keys_are_renewed_without_a_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(known_provider, "RENEW_EVERY", 0.02)
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answers["/keys"] = keys("second")
        await until(lambda: b"second" in scene.sent[-1].keys)


async def test_renewals_share_a_fetch_that_begins_after_them(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answering.clear()
        forged = asyncio.create_task(scene.want(renew=True))
        await until(lambda: scene.count("/keys") == 2)
        scene.answers["/keys"] = keys("second")
        valid = asyncio.gather(*(scene.want(renew=True) for _ in range(20)))
        await asyncio.create_task(scene.want())
        scene.answering.set()
        assert all(b"second" in each.keys for each in await valid)
        await forged
        assert scene.count("/keys") == 3


@pytest.mark.parametrize(
    "answer", [(503, ""), (302, ""), (CLOSES, ""), (200, "html"), (200, {"keys": []}), keys("x" * 600_000)]
)
async def test_a_failed_fetch_keeps_the_keys(tmp_path: Path, answer: tuple[int, object]) -> None:
    async with running(tmp_path) as scene:
        good = await scene.start()
        scene.answers["/keys"] = answer
        state = await scene.want(renew=True)
        assert (state.keys, bool(state.error), scene.kinds()) == (good.keys, True, ["provider_unusable"])
        scene.answers["/keys"] = keys("first")
        await until(lambda: scene.sent[-1] == good and not scene.kinds())


async def test_no_message_waits_for_a_silent_provider(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answering.clear()
        monkeypatch.setattr(provider_http, "TIMEOUT", 0.02)
        assert "does not answer" in (await scene.want(renew=True)).error
        monkeypatch.setattr(provider_http, "TIMEOUT", 600)
        assert (await scene.want(renew=True)).error
        assert (await scene.redeem()).unavailable


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"issuer": "https://id.test/"}, "trailing slash"),
        ({"issuer": "https://other.test"}, "calls itself"),
        ({"issuer": 1}, "no OpenID configuration"),
        ({"jwks_uri": "http://id.test/keys"}, "jwks_uri"),
        ({"jwks_uri": "http://localhost/keys"}, "jwks_uri"),
        ({"token_endpoint": None}, "is missing"),
        ({"token_endpoint": "https://id.test:99999/"}, "token_endpoint"),
        ({"userinfo_endpoint": "https://user@id.test/"}, "userinfo_endpoint"),
        ({"authorization_endpoint": "https://id.test/\r\nSet-Cookie: a"}, "authorization_endpoint"),
        ({"end_session_endpoint": "javascript:alert(1)"}, "end_session_endpoint"),
    ],
)
def test_wrong_metadata_is_refused(changes: dict[str, object], words: str) -> None:
    body = json.dumps(metadata("https://id.test", **changes)).encode()
    with pytest.raises(ProviderError, match=words):
        read_metadata(body, Provider(issuer="https://id.test"), for_oidc=True)


async def test_jwt_needs_no_login_page_until_a_reload_adds_oidc(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        scene.answers[DISCOVERY] = 200, metadata(scene.provider.issuer, authorization_endpoint="urn:none")
        scene.providers.configure(scene.generation(jwt=Jwt(provider=scene.provider)))
        assert not (await scene.want()).error
        assert "urn:none" in (await scene.start()).error


async def test_a_keys_url_needs_no_discovery_and_hides_its_query(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        scene.provider = Provider(issuer="shop", keys_url=f"{scene.provider.issuer}/keys?key=hidden")
        scene.answers["/keys"] = 404, ""
        scene.providers.configure(scene.generation(jwt=Jwt(provider=scene.provider)))
        assert (await scene.want()).error.endswith("/keys answers with the status 404")


async def test_the_next_daemon_has_the_keys_while_the_provider_is_down(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        good = await scene.start()
        assert not scene.file.exists()  # the predecessor still owns the folder
        saving = asyncio.create_task(scene.providers.keep_saved())
        await until(scene.file.exists)
        saving.cancel()
        scene.answers[DISCOVERY] = 503, ""
        await scene.restart()
        assert replace(await scene.start(), error="") == good
        saved = json.loads(scene.file.read_bytes())
        for change in ({"version": 2}, {"providers": [saved["providers"][0] | {"time": 0}]}):
            scene.file.write_text(json.dumps(saved | change))
            await scene.restart()
            assert not (await scene.start()).keys


async def test_a_failure_to_save_is_logged_once(tmp_path: Path) -> None:
    async with running(tmp_path / "missing") as scene:
        saving = asyncio.create_task(scene.providers.keep_saved())
        with capture_logs() as logs:
            await scene.start()
            await scene.want(renew=True)
        saving.cancel()
        assert [each["event"] for each in logs].count("provider.keys_not_saved") == 1


async def test_a_removed_provider_only_answers_for_a_while(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(tmp_path) as scene:
        first = await scene.start()
        scene.providers.configure(scene.generation())
        scene.answers["/keys"] = 503, ""
        assert (await scene.redeem()).id_token
        assert (await scene.want(renew=True)).keys
        assert (scene.sent, scene.kinds()) == ([first], [])
        monkeypatch.setattr(providers, "KEPT_FOR", 0)
        scene.providers.configure(scene.generation())
        assert not (await scene.want()).keys
        assert (await scene.redeem()).unavailable


async def test_the_certificate_is_verified(tmp_path: Path) -> None:
    context, files = certified(tmp_path, "127.0.0.1")
    async with running(tmp_path, context) as scene:
        assert "certificate is refused" in (await scene.start()).error
        assert "`ca`" in scene.providers.problems()[0].remedy
        scene.provider = replace(scene.provider, ca="ca")
        assert (await scene.start(files)).keys
        assert not scene.kinds()


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_pool_gets_the_public_host_and_scheme(tmp_path: Path, has_tls: bool) -> None:
    context, files = certified(tmp_path, "inner.test")
    async with running(tmp_path, context if has_tls else None) as scene:
        scene.provider = Provider(issuer="https://id.test", pool="id")
        scene.answers[DISCOVERY] = 200, metadata("https://id.test")
        tls = model.PoolTls(ca="ca", server_name="inner.test") if has_tls else None
        pool = model.Pool(name="id", tls=tls, proxy_protocol="off" if has_tls else "v1")
        places = enumerate([("", 0, str(tmp_path / "dead")), ("127.0.0.1", scene.port, "")])
        backends = tuple(model.ResolvedBackend(pool="id", name="b", host="", address=at, slot=n) for n, at in places)
        config = scene.generation(jwt=Jwt(provider=scene.provider)).config
        scene.providers.configure(Prepare(1, replace(config, pools=(pool,)), backends, files))
        assert (await scene.want()).keys
        lines = scene.requests[0][1].splitlines()
        assert {"host: id.test", "x-forwarded-proto: https"} <= set(lines)
        assert has_tls or lines[0] == "PROXY UNKNOWN"
        scene.unhealthy = {0, 1}
        assert "no backend of the pool id" in (await scene.want(renew=True)).error
        part = replace(config, routes=(), pools=(pool,))
        scene.providers.update_pools(Prepare(2, part, (replace(backends[1], slot=2),), files))
        await until(lambda: not scene.providers.problems())


# ---- codes


@pytest.mark.parametrize(
    ("settings", "methods", "basic", "in_form"),
    [
        ({"client_secret": "a:+"}, None, b"shop:a%3A%2B", {}),
        ({"client_secret_file": "file"}, ["client_secret_post", "client_secret_basic"], b"shop:read", {}),
        ({"client_secret": "a:+"}, ["client_secret_post"], b"", {"client_id": "shop", "client_secret": "a:+"}),
        ({}, None, b"", {"client_id": "shop"}),
    ],
)
async def test_the_client_authenticates_as_discovery_says(
    tmp_path: Path, settings: dict[str, str], methods: object, basic: bytes, in_form: dict[str, str]
) -> None:
    async with running(tmp_path) as scene:
        scene.answers[DISCOVERY] = 200, metadata(scene.provider.issuer, token_endpoint_auth_methods_supported=methods)
        await scene.start({"file": b"read\n"}, **settings)
        assert await scene.redeem() == Redeemed(ID_TOKEN)
        _, head, form = scene.requests[-1]
        assert base64.b64decode(head.partition("Basic ")[2].partition("\r")[0]) == basic
        usual = {"grant_type": "authorization_code", "code": "c0de", "code_verifier": "v", "redirect_uri": CALLBACK}
        assert form == usual | in_form


async def test_userinfo_is_fetched_only_for_missing_claims(tmp_path: Path) -> None:
    assert not missing_claims("unreadable", ["email"])
    async with running(tmp_path) as scene:
        await scene.start()
        assert not (await scene.redeem("sub", "realm.roles")).userinfo
        assert (await scene.redeem("email")).userinfo == b'{"sub": "al"}'
        assert "Bearer access" in scene.requests[-1][1]


@pytest.mark.parametrize(
    ("path", "answer", "kind"),
    [
        ("/token", (400, {"error": "invalid_client", "error_description": "s3cret"}), "client_secret_refused"),
        ("/token", (401, "s3cret"), "client_secret_refused"),
        ("/token", (400, {"error": "c0de"}), "logins_fail"),
        ("/token", (200, {"access_token": "s3cret"}), "logins_fail"),
        ("/token", (200, {"id_token": ID_TOKEN, "access_token": "s3cret\n"}), "logins_fail"),
        ("/token", (500, "s3cret"), "provider_unusable"),
        ("/token", (CLOSES, ""), "provider_unusable"),
        ("/userinfo", (500, "s3cret"), "provider_unusable"),
        ("/userinfo", (200, "s3cret"), "logins_fail"),
    ],
)
async def test_a_failure_is_one_problem_without_secrets(
    tmp_path: Path, path: str, answer: tuple[int, object], kind: str
) -> None:
    async with running(tmp_path) as scene:
        await scene.start(client_secret="s3cret")
        scene.answers[path] = answer
        with capture_logs() as logs:
            replies = [await scene.redeem("email") for _ in range(4)]
        assert all(each.error and each.unavailable == (kind == "provider_unusable") for each in replies)
        assert (scene.kinds(), scene.count("/token"), len(logs)) == ([kind], 4, 1)
        assert not any(each in repr((replies, logs, scene.providers.problems())) for each in ("s3cret", "c0de"))
        await scene.report("succeeded")
        assert not scene.kinds()


async def test_only_a_reload_with_another_secret_ends_its_problem(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        scene.answers["/token"] = 401, ""
        await scene.start(client_secret="wrong")
        await scene.redeem()
        await scene.start(client_secret="wrong")
        assert scene.kinds()
        await scene.start(client_secret="right")
        assert not scene.kinds()


async def test_an_outage_that_a_login_has_found_ends_without_a_login(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answers["/token"] = scene.answers["/keys"] = 503, ""
        await scene.redeem()
        await until(lambda: scene.sent[-1].error)
        assert scene.kinds() == ["provider_unusable"]
        scene.answers["/keys"] = keys("first")
        await until(lambda: not scene.kinds())


@pytest.mark.parametrize("bound", ["QUEUE_MAX", "QUEUE_TIMEOUT"])
async def test_waiting_codes_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str) -> None:
    monkeypatch.setattr(oidc_client, "IN_FLIGHT_MAX", 1)
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answering.clear()
        first = asyncio.create_task(scene.redeem())
        await until(lambda: scene.count("/token"))
        monkeypatch.setattr(oidc_client, bound, 0)
        assert "too many" in (await scene.redeem()).error
        scene.answering.set()
        assert (await first).id_token


# ---- reports


@pytest.mark.parametrize(
    ("answer", "fields"),
    [((400, ""), ""), ((403, "Callback URL mismatch."), ""), ((302, ""), "Location: /signin/oauth/error?a=b\r\n")],
)
async def test_a_refused_callback_is_a_problem_until_it_is_registered(
    tmp_path: Path, answer: tuple[int, object], fields: str
) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answers["/authorization"], scene.fields = answer, fields
        await scene.report("began")
        await until(lambda: scene.kinds() == ["callback_refused"])
        assert CALLBACK in scene.providers.problems()[0].text
        scene.answers["/authorization"], scene.fields = (302, ""), ""
        await until(lambda: not scene.kinds())


async def test_clients_cause_no_fetch_or_probe_within_the_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(known_provider, "RENEW_GAP", 200)
    monkeypatch.setattr(callback_probes, "PROBE_GAP", 200)
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answers["/authorization"] = 400, ""
        for number in range(20):
            scene.worker.send(WantProvider(scene.provider, renew=True))
            await scene.report("began", f"https://host{number}.test/")
            await scene.redeem()
        await until(scene.kinds)
        assert (scene.count("/keys"), scene.count("/authorization"), len(scene.kinds())) == (1, 1, 1)


async def test_strangers_raise_no_problem_while_logins_succeed(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        scene.answers["/authorization"] = scene.answers["/token"] = 400, {"error": "invalid_grant"}
        await scene.report("began", "https://strange.test/")
        await until(scene.kinds)
        await scene.report("succeeded")
        for host in ("other.test", "shop.test:81", "[", "shop.test"):
            await scene.report("began", f"https://{host}/oauth2/callback")
            await scene.report("cookie")
            await scene.report("refused")
            await scene.redeem()
            assert not scene.kinds()
        await scene.report("began", "https://wiki.test/oauth2/callback")  # another site of the configuration
        await until(scene.kinds)


@pytest.mark.parametrize("ahead", [-900, 900])
async def test_a_wrong_clock_is_one_problem_until_it_is_set(tmp_path: Path, ahead: int) -> None:
    async with running(tmp_path) as scene:
        scene.fields = f"Date: {formatdate(time.time() + ahead, usegmt=True)}\r\n"
        await scene.start()
        assert scene.kinds() == ["clock_differs"]
        await scene.report("clock")
        assert scene.kinds() == ["clock_differs"]
        scene.fields = f"Date: {formatdate(usegmt=True)}\r\n"
        await until(lambda: not scene.kinds())


async def test_an_old_answer_from_a_cache_says_nothing_about_the_clock(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        scene.fields = f"Date: {formatdate(time.time() - 900, usegmt=True)}\r\nAge: 900\r\n"
        await scene.start()
        assert not scene.kinds()


async def test_unusable_keys_are_a_problem_until_they_change(tmp_path: Path) -> None:
    async with running(tmp_path) as scene:
        await scene.start()
        await scene.report("keys")
        assert scene.kinds() == ["provider_unusable"]
        scene.answers["/keys"] = keys("second")
        await until(lambda: not scene.kinds())


def test_a_doubtful_finding_must_repeat_and_expires() -> None:
    found = findings.Findings("https://id.test", "shop")
    for now in (0, 1000, 1001, 1002):
        assert not found.problems(now)
        found.add(findings.COOKIE, "a\nb", now)
    assert found.problems(1002)[0].text.endswith("a?b")
    assert not found.problems(1002 + findings.LASTS)
