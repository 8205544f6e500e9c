"""Health checks that send and expect over TCP."""

import asyncio
import ssl
from contextlib import closing

import pytest

from balancer.config.diff import difference
from balancer.config.model import Config, HealthCheck, Pool
from balancer.transport.probes.probe import ProbeResult, Target, probe
from balancer.transport.probes.stream_check import StreamCheck
from tests.support.network.certificates import authority, issued


@pytest.mark.parametrize("secure", [False, True])
@pytest.mark.parametrize(
    ("settings", "answer", "evidence"),
    [
        ({"expect_text": "SSH"}, b"SSH-2.0", "answered in"),
        ({"expect_text": "220"}, b"554", "text '220' not in the greeting '554'"),
        ({"send": "a"}, b"b", "answered in"),
        ({"send": "a"}, b"", "the connection ended, no answer"),
        ({"send_hex": "00", "expect_hex": "ff", "expect_text": "a"}, b"a\xff", "answered in"),
        ({"send": "secret", "expect_text": "OK"}, b"secret?", "text 'OK' not in the answer of 7 bytes"),
        ({"send": "a", "expect_text": "OK"}, b"-WRONGPASS invalid", "the server answered WRONGPASS"),
        pytest.param({"expect_text": "a"}, bytes(65536) + b"a", "text 'a' not in the first 64 KiB", id="long"),
    ],
)
def test_the_answer_must_have_what_is_expected(settings, answer: bytes, evidence: str, secure: bool) -> None:
    check = HealthCheck(type="tcp", timeout=30, **settings)
    context = tls = None
    if secure:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        pair = issued("a.example")
        context.load_cert_chain(pair.cert_path, pair.key_path)
        tls = ssl.create_default_context(cadata=authority().cert.decode()), "a.example"

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if await reader.readexactly(len(check.payload)) == check.payload:
                writer.write(answer)

    async def ask() -> ProbeResult:
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
            return await probe(Target((*server.sockets[0].getsockname(), ""), "a"), check, tls)

    result = asyncio.run(ask())
    assert result.evidence.startswith(evidence)
    assert result.passed == evidence.startswith("answered")


def test_an_answer_may_come_in_pieces() -> None:
    check = StreamCheck(HealthCheck(type="tcp", expect_text="master"))
    assert [check.passes(piece) for piece in (b"role:m", b"aste", b"r")] == [False, False, True]


def test_another_text_is_another_question_that_a_reload_does_not_show() -> None:
    checks = [HealthCheck(type="tcp", send=f"secret{number}") for number in range(2)]
    assert checks[0].question != checks[1].question
    old, new = (Config(listeners=(), routes=(), pools=(Pool(name="a", health_check=each),)) for each in checks)
    [change] = difference(old, new).changes
    assert "secret" not in change
