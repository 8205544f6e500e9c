"""Lines of the access log for random exchanges, refusals and UDP sessions, against a control.

The control writes each line from plain facts, and shares no code with the balancer. `test_line_formats.py` tests the
lines that are cut.
"""

import base64
import json
import random
from datetime import UTC, datetime
from types import SimpleNamespace as Fake

import pytest

from balancer.balancing.backend import Address
from balancer.config import model
from balancer.config.model.access_log_fields import FIELDS, FURTHER
from balancer.errors import COMPLETED, OUTCOMES
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange import logged_refusal, report
from balancer.proxy.udp import session_report
from balancer.routing.values import RequestValues
from balancer.telemetry.chosen_log import ChosenLog

PIECES = [b"a", b"Mozilla/5.0", b" ", b'"', b"\\", b"|", b"=", b"[", b"-", b"\x1b", b"\x7f", b"\xff", "é😀".encode()]
OF_CLIENT = ["id", "method", "target", "request", "user", "scheme", "header.Referer", "header.User-Agent"]
NAMES = sorted({*FIELDS, *FURTHER, *OF_CLIENT})
STEPS = ("connect", "first_byte", "backend", "queue", "total")
TRACE_ID, SPAN_ID = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
OUTCOME_CHOICES = [*OUTCOMES.values(), *[COMPLETED] * 50, *[one for one in OUTCOMES.values() if one.status == 499] * 9]


# ---- the control


def with_texts(facts):
    """Add the values that follow from others. Numbers are `str`, a missing number is None, and texts are bytes."""
    now, outcome = facts["now"], facts["outcome"]
    moment = datetime.fromtimestamp(int(now), UTC)
    texts = {
        "time": f"{moment:%Y-%m-%dT%H:%M:%S}.{int(now * 1000) % 1000:03}Z".encode(),
        "time_local": f"{moment.astimezone():%d/%b/%Y:%H:%M:%S %z}".encode(),
        "time_unix": f"{now:.3f}",
        "request": b" ".join(facts[name] for name in ("method", "target", "protocol") if facts[name] != b"-"),
        "ended_by": outcome.source.encode(),
        "phase": outcome.phase.encode(),
        "reason": outcome.reason.encode(),
    }
    for step in STEPS:
        seconds = facts[f"{step} time"]
        is_cut = step != "connect" and seconds < 0.04095
        milliseconds = int(seconds * 100_000) / 100 if is_cut else seconds * 1000
        texts[f"{step}_ms"] = None if seconds < 0 else f"{milliseconds:.2f}"
        texts[f"{step}_s"] = None if seconds < 0 else f"{seconds:.3f}"
    return {name: str(value) if isinstance(value, int) else value for name, value in facts.items()} | texts


def in_text(facts, name, ends=b""):
    value = facts[name]
    if not isinstance(value, bytes):
        return (value or "-").encode()
    if name not in OF_CLIENT:
        return value
    escaped = [bytes([byte]) if 32 <= byte < 127 and byte not in b'"\\' + ends else b"\\x%02X" % byte for byte in value]
    return b"".join(escaped) or b"-"


def in_string(facts, name):
    if name not in OF_CLIENT:
        return in_text(facts, name)
    return json.dumps(facts[name].decode("utf-8", "backslashreplace"))[1:-1].replace("\x7f", "\\u007f").encode()


def in_json(facts, name):
    if isinstance(facts[name], bytes):
        return b'"%b"' % in_string(facts, name)
    return (facts[name] or "null").encode()


def in_logfmt(facts, name):
    text = in_string(facts, name)
    needs_quotes = name in OF_CLIENT and (not text or any(sign in text for sign in b' ="\\'))
    return b'"%b"' % text if needs_quotes else text


def common(facts):
    parts = [in_text(facts, "client"), in_text(facts, "user", b" [")]
    parts += [in_text(facts, name) for name in ("time_local", "request", "status", "body_bytes_out")]
    return b'%b - %b [%b] "%b" %b %b' % tuple(parts)


def combined(facts):
    return b'%b "%b" "%b"' % (common(facts), in_text(facts, "header.Referer"), in_text(facts, "header.User-Agent"))


def formats(rng):
    """Return the settings of each kind of format, with the function that writes its lines."""
    names = rng.sample(NAMES, rng.choice([2, 6, len(NAMES)]))
    places = [f"{{{name}}}" for name in names]
    fields = tuple(zip(names, places, strict=True))

    def as_object(facts):
        return b"{%b}" % b",".join(b'"%b":%b' % (name.encode(), in_json(facts, name)) for name in names)

    def as_logfmt(facts):
        return b" ".join(b"%b=%b" % (name.encode(), in_logfmt(facts, name)) for name in names)

    return [
        ("common", (), common),
        ("combined", (), combined),
        ("json", fields, as_object),
        ("logfmt", fields, as_logfmt),
        (
            "{" + ",".join(f'"{name}":{place}' for name, place in fields) + ',"z":0}',
            (),
            lambda facts: as_object(facts)[:-1] + b',"z":0}',
        ),
        ("|".join(places), (), lambda facts: b"|".join(in_text(facts, name, b"|") for name in names)),
        (
            "json",
            (("text", " ".join(places)),),
            lambda facts: b'{"text":"%b"}' % b" ".join(in_string(facts, name) for name in names),
        ),
    ]


# ---- the requests


def some_text(rng):
    return b"".join(rng.choices(PIECES[: rng.choice([2, 2, len(PIECES)])], k=rng.randrange(6)))


def some_time(rng):
    return rng.choice([0.0, rng.random() / 25, rng.random() * 100])


def first_facts(rng):
    """The facts of a request that reached nothing."""
    dashes = ["id", "pool", "backend", "backend_address", "protocol", "cache", "grpc_status", "trace_id", "span_id"]
    return {
        **dict.fromkeys(dashes, b"-"),
        **dict.fromkeys(["user", "scheme", "header.Referer", "header.User-Agent"], b""),
        **{f"{step} time": -1.0 for step in STEPS},
        "queue time": 0.0,
        "total time": some_time(rng),
        "now": 1795262400 + rng.randrange(12) / 4,
        "outcome": rng.choice(OUTCOME_CHOICES),
        "v": 1,
        "client": rng.choice([b"192.0.2.1", b"2001:db8::1"]),
        "listener": b"web",
        "route": "café".encode(),
        "method": rng.choice([b"GET", b"-", b"M" + some_text(rng)]),
        "target": rng.choice([b"-", b"/" + some_text(rng), b"/a?b=c"]),
        "attempts": 0,
        "bytes_in": 0,
    }


def refuse(rng, facts, server, chosen):
    outcome = facts["outcome"] = rng.choice([one for one in OUTCOMES.values() if one.status])
    body = some_text(rng)
    facts |= {"status": outcome.status, "bytes_out": len(body) + 8, "body_bytes_out": len(body)}
    listener = Fake(name="web", log_head=None, chosen_log=chosen, requests=[0] * 6, bytes_out=[0])
    request, out = (facts["method"], facts["target"]), b"head\r\n\r\n" + body
    report.report_refusal(
        server, listener, facts["client"], outcome, request=request, out=out, seconds=facts["total time"]
    )


def some_backend(rng, facts):
    facts |= {"pool": "pöol".encode(), "attempts": rng.randrange(3), "bytes_in": rng.randrange(10**11)}
    if not facts["attempts"]:
        return None
    facts |= {
        "backend": b"b1",
        "backend_address": b"10.0.0.1:80",
        "first_byte time": rng.choice([-1.0, some_time(rng)]),
    }
    return Fake(log_name=b"b1", address=Address("10.0.0.1", 80))


def end_session(rng, facts, server, chosen):
    backend = some_backend(rng, facts)
    size = rng.randrange(10**6)
    facts |= {"method": b"UDP", "target": b"-", "protocol": b"UDP", "id": b"new", "scheme": b"udp", "status": 101}
    facts |= {"bytes_out": size, "body_bytes_out": size, "backend time": facts["total time"] if backend else -1.0}
    plan = Fake(
        listener=Fake(name="web", lookup_tables=None),
        route=Fake(name="café", chosen_log=chosen),
        pool=Fake(name="pöol"),
        destination=Fake(log_head=None),
    )
    session = Fake(plan=plan, port=Fake(server=server, address=("::", 53)), client=(facts["client"].decode(), 1))
    vars(session).update(started=0.0, is_counted=True, backend=backend, opened=facts["attempts"])
    vars(session).update(bytes_in=facts["bytes_in"], bytes_out=size, answered_after=facts["first_byte time"])
    session_report.ended(session, facts["outcome"], facts["total time"])


def some_head(rng, facts, minor):
    lines = [b"Host: a"]
    for name in ("Referer", "User-Agent"):
        values = [some_text(rng) for _ in range(rng.choice([0, 1, 1, 3]))]
        lines += [b"%b:\t%b " % (rng.choice([name, name.upper()]).encode(), value) for value in values]
        facts[f"header.{name}"] = b", ".join(value.strip(b" ") for value in values)
    if rng.random() < 0.3:
        facts["user"] = some_text(rng)
        lines.append(b"Authorization: Basic " + base64.b64encode(facts["user"] + b":secret"))
    if rng.random() < 0.3:
        facts["trace_id"] = TRACE_ID.encode()
        lines.append(f"traceparent: 00-{TRACE_ID}-{SPAN_ID}-01".encode())
    head = RequestHead(b"\r\n".join([b"GET / HTTP/1.1", *lines, b"", b""]), 14, facts["method"], facts["target"], minor)
    if rng.random() < 0.3:
        head.send_as(b"/other")
    return head


def end_exchange(rng, facts, server, chosen):
    minor, facts["protocol"] = rng.choice(
        [(-1, b"TCP"), (0, b"HTTP/1.0"), (1, b"HTTP/1.1"), (2, b"HTTP/2.0"), (3, b"HTTP/3.0")]
    )
    head = some_head(rng, facts, minor)
    status = 101 if minor < 0 else rng.choice([0, 101, 200, 200, 503])
    sent = rng.choice([0, 100, 10**10])
    facts |= {"id": b"i" + some_text(rng), "scheme": b"https", "bytes_out": sent}
    facts["status"] = status or (499 if facts["outcome"].status == 499 else 0)
    facts["body_bytes_out"] = {0: 0, 101: sent}.get(status, sent and sent - 60)
    exchange = Fake(
        server=server, head=head, head_s=0.0, status=status, outcome=facts["outcome"], request_id=facts["id"]
    )
    vars(exchange).update(route=None, destination=None, journal=None, cached=None, call=None, admission=Fake(user=None))
    backend = None
    if rng.random() < 0.8:
        backend = some_backend(rng, facts)
        exchange.route = Fake(name="café", chosen_log=chosen, mark=Fake(touch=id))
        exchange.destination = Fake(log_head=None, pool=Fake(name="pöol"))
    if backend is not None:
        facts |= {"connect time": rng.choice([-1.0, some_time(rng)]), "backend time": some_time(rng)}
    # Without an attempt, these two are left over from the connection's previous request.
    exchange.attempt = Fake(backend=backend or Fake(), latency=facts["backend time"] if backend else 1.0)
    vars(exchange.attempt).update(
        number=facts["attempts"], connect_s=facts["connect time"], first_byte_s=facts["first_byte time"]
    )
    add_rare_parts(rng, facts, exchange)
    view = ClientView(facts["client"].decode(), b"https", b"a")
    trusted = rng.random() < 0.3
    exchange.downstream = Fake(
        listener=Fake(name="web", log_head=None, chosen_log=chosen),
        trusted=trusted,
        peer_bytes=b"10.9.9.9" if trusted else facts["client"],
        view=lambda _: view,
        bytes_in=facts["bytes_in"],
        bytes_out=sent,
        head_out=60,
    )
    exchange.values = lambda: RequestValues(head, view, facts["id"], None)
    report.report(exchange, facts["total time"])


def add_rare_parts(rng, facts, exchange):
    if rng.random() < 0.3:
        facts["user"] = exchange.admission.user = some_text(rng)
    if rng.random() < 0.3:
        facts["cache"] = b"hit"
        exchange.cached = Fake(word=b"hit")
    if rng.random() < 0.3:
        facts["queue time"] = some_time(rng)
        exchange.journal = Fake(queued=facts["queue time"], trace=None)
        if rng.random() < 0.5:
            facts |= {"trace_id": b"ab", "span_id": b"cd"}
            exchange.journal.trace = Fake(trace_id="ab", span_id="cd")
    if exchange.status in (200, 503) and rng.random() < 0.3:
        facts |= {"grpc_status": b"14", "status": 200}
        exchange.call = Fake(status=14)


@pytest.mark.parametrize("end", [end_exchange, end_session, refuse])
def test_each_format_has_the_lines_of_the_control(end, monkeypatch):
    rng = random.Random(1)
    lines, facts = [], {}
    for module in (report, logged_refusal, session_report):
        monkeypatch.setattr(module, "wall", lambda: facts["now"])
    monkeypatch.setattr(report, "_has_waited_in_vain", lambda *_: False)
    server = Fake(access_log=Fake(append=lines.append), next_request_id=lambda: b"new", touched_routes=[])
    vars(server).update(registry=Fake(cells=lambda *_: [0.0]), recorder=Fake(add=lambda *_: None))
    for _ in range(8):
        for form, fields, control in formats(rng):
            chosen = ChosenLog(model.AccessLog(format=form, fields=fields), "web", "café", ())
            for _ in range(25):
                facts = first_facts(rng)
                end(rng, facts, server, chosen)
                assert lines == [control(with_texts(facts)) + b"\n"], (form, fields)
                lines.clear()
