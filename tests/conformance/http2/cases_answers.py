"""Responses of HTTP/1.1 backends, and what becomes of them in HTTP/2 (RFC 9113 sections 8.1 and 8.3.2)."""

from tests.conformance.build import DATE, REPLY, chunked, reply
from tests.conformance.http2.build import OK, case, forwarded
from tests.conformance.http2.frames import INTERNAL_ERROR, data, get, headers, post, pseudo
from tests.conformance.http2.model import CutResponse, Http2Case, Refusal, Response
from tests.conformance.model import AwaitOrigin, Partial, Send
from tests.support.origins.raw_origin import Reply

_RESPONSE = "4.6/9113-8.3.2-response"
_INTERIM = "4.6/interim"
_BROKEN = "4.6/broken-response"
_EARLY = "4.6/early-response"
_TRAILERS = "4.6/9113-8.1-trailers"

_TE = ("te", "trailers")
_WITH_TE = forwarded(before=("TE: trailers", "Connection: TE"))
_LENGTH_2 = "Content-Length: 2"
_CODED = "Transfer-Encoding: chunked"


def _responses() -> list[Http2Case]:
    head = headers(pseudo("HEAD"))
    fields = (
        "Connection: X-Gone, keep-alive",
        "Keep-Alive: timeout=5",
        "X-Gone: 1",
        "Proxy-Connection: close",
        "X-Kept: Yes",
        "Set-Cookie: a=b",
        "Set-Cookie: c=d",
    )
    return [
        case(
            "answer-fields",
            _RESPONSE,
            get(),
            forwarded(),
            Response(
                fields=((b"x-kept", b"Yes"), (b"set-cookie", b"a=b"), (b"set-cookie", b"c=d")),
                absent=frozenset((b"x-gone",)),
            ),
            script=reply("HTTP/1.1 200 OK", DATE, *fields, "Content-Length: 2", body=b"ok"),
            upstream="any",
        ),
        case(
            "answer-chunked",
            _RESPONSE,
            get(),
            forwarded(),
            Response(body=b"hello", absent=frozenset((b"content-length",))),
            script=reply("HTTP/1.1 200 OK", DATE, _CODED, body=chunked(b"he", b"llo")),
        ),
        case(
            "answer-until-close",
            _RESPONSE,
            get(),
            forwarded(),
            Response(body=b"hello"),
            script=(Reply((reply("HTTP/1.1 200 OK", DATE, body=b"hello"),), then="fin"),),
        ),
        case("answer-http10", _RESPONSE, get(), forwarded(),
             script=(Reply((reply("HTTP/1.0 200 OK", DATE, "Content-Length: 2", body=b"ok"),), then="fin"),)),
        case("answer-date", _RESPONSE, get(), forwarded(), Response(fields=((b"date", DATE[6:].encode()),))),
        case("answer-204", _RESPONSE, get(), forwarded(), Response(status=204, body=b""),
             script=reply("HTTP/1.1 204 No Content", DATE)),
        case("answer-304", _RESPONSE, get(), forwarded(), Response(status=304, body=b"", fields=((b"etag", b'"a"'),)),
             script=reply("HTTP/1.1 304 Not Modified", DATE, 'ETag: "a"')),
        case("answer-head", _RESPONSE, head, forwarded("HEAD / HTTP/1.1"),
             Response(body=b"", fields=((b"content-length", b"2"),)), script=REPLY[:-2]),
        case("answer-empty", _RESPONSE, get(), forwarded(), Response(body=b""),
             script=reply("HTTP/1.1 200 OK", DATE, "Content-Length: 0")),
    ]  # fmt: skip


def _trailing_and_interim() -> list[Http2Case]:
    trailing = chunked(b"hello", trailers="X-T: 1\r\n")
    return [
        case("answer-trailers", _TRAILERS, get(_TE), _WITH_TE, Response(body=b"hello", trailers=((b"x-t", b"1"),)),
             script=reply("HTTP/1.1 200 OK", DATE, _CODED, body=trailing)),
        case("answer-trailers-unwanted", _TRAILERS, get(), forwarded(), Response(body=b"hello"),
             script=reply("HTTP/1.1 200 OK", DATE, _CODED, body=trailing)),
        case("answer-trailers-of-framing", _TRAILERS, get(_TE), _WITH_TE, Response(body=b"hello"),
             script=reply("HTTP/1.1 200 OK", DATE, _CODED, body=chunked(b"hello", trailers="Content-Length: 9\r\n"))),
        case("answer-upgrade-offer", _RESPONSE, get(), forwarded(), Response(absent=frozenset((b"upgrade",))),
             script=reply("HTTP/1.1 200 OK", DATE, "Upgrade: h2c", "Connection: Upgrade", _LENGTH_2, body=b"ok")),
        *(
            case(f"answer-{status}", _INTERIM, get(), forwarded(), Response(interim=(status,)),
                 script=reply(f"HTTP/1.1 {status} Early", "Link: </a>") + REPLY)
            for status in (102, 103)
        ),
        case("answer-103-twice", _INTERIM, get(), forwarded(), Response(interim=(103, 103)),
             script=reply("HTTP/1.1 103 Early", "Link: </a>") * 2 + REPLY),
        case("answer-100", _INTERIM, post(("expect", "100-continue")) + data(b"x"),
             forwarded("POST /in HTTP/1.1", "expect: 100-continue", body=b"x", framing="chunked"),
             Response(interim=(100,)), script=reply("HTTP/1.1 100 Continue") + REPLY),
    ]  # fmt: skip


def _broken() -> list[Http2Case]:
    cut = reply("HTTP/1.1 200 OK", DATE, "Content-Length: 9", body=b"hello")
    cut_chunks = reply("HTTP/1.1 200 OK", DATE, _CODED, body=b"5\r\nhello\r\n")
    bad = {
        "101": reply("HTTP/1.1 101 Switching Protocols", "Upgrade: h2c", "Connection: Upgrade"),
        "bare-cr": b"HTTP/1.1 200 OK\rContent-Length: 2\r\n\r\nok",
        "nul": reply("HTTP/1.1 200 OK", "X: a\0b", "Content-Length: 2", body=b"ok"),
        "two-lengths": reply("HTTP/1.1 200 OK", "Content-Length: 2", "Content-Length: 3", body=b"ok"),
        "not-http": b"hello\r\n\r\n",
        "status": reply("HTTP/1.1 2000 OK", "Content-Length: 2", body=b"ok"),
    }
    return [
        *(
            case(f"answer-bad-{name}", _BROKEN, get(), forwarded(), Refusal((502,)), script=script, upstream="closed")
            for name, script in bad.items()
        ),
        case("answer-cut", _BROKEN, get(), forwarded(), CutResponse((INTERNAL_ERROR,)),
             script=(Reply((cut,), then="fin"),)),
        case("answer-cut-chunks", _BROKEN, get(), forwarded(), CutResponse((INTERNAL_ERROR,)),
             script=(Reply((cut_chunks,), then="fin"),)),
        case("answer-none", _BROKEN, get(), forwarded(), Refusal((502,)), script=(Reply((), then="fin"),)),
        case(
            "answer-early",
            _EARLY,
            (Send(post()), AwaitOrigin(b"POST /in")),
            Partial(forwarded("POST /in HTTP/1.1", framing="chunked").head),
            OK,
            script=(Reply((REPLY,), when="head"),),
            note="the client is asked to stop with RST_STREAM(NO_ERROR) if it sends much more",
        ),
        case(
            "answer-early-then-data",
            _EARLY,
            (Send(post()), AwaitOrigin(b"POST /in"), Send(data(b"x", end=False) * 3)),
            Partial(forwarded("POST /in HTTP/1.1", framing="chunked").head, b"xxx"),
            OK,
            script=(Reply((REPLY,), when="head"),),
        ),
    ]  # fmt: skip


CASES = [*_responses(), *_trailing_and_interim(), *_broken()]
