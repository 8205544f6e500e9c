"""Logs of other proxies. The lines have the forms that nginx 1.22, HAProxy 2.6, Caddy 2.11 and Traefik 3.7 write."""

import gzip
import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from balancer.config import model
from balancer.diagnosis.simulation.access_log import Log, LogError
from balancer.diagnosis.simulation.input_file import read_input
from balancer.diagnosis.simulation.proxy_logs import reading

SECOND = datetime(2026, 12, 26, 15, 1, 43, tzinfo=UTC).timestamp()
A, B = "10.0.0.1:80", "10.0.0.2:80"
COMBINED = '192.0.2.7 - - [26/Dec/2026:16:01:43 +0100] "POST /x?total_ms=1 HTTP/1.1" 200 2 "-" "bot rt=9.000 9.000"'
HAPROXY = '192.0.2.7:33654 [26/Dec/2026:15:01:43.100] web~ {} {} 116 - - {} 2/1/0/0/{} 0/0 {{a}} "POST /x HTTP/1.1"'
REQUEST = {"client_ip": "192.0.2.7", "method": "POST", "uri": "/x"}
CADDY = {"ts": SECOND + 0.35, "msg": "handled request", "request": REQUEST, "duration": 0.25, "status": 200}
TRAEFIK = {
    "ClientHost": "192.0.2.7",
    "DownstreamStatus": 200,
    "Duration": 250_000_000,
    "OriginDuration": 200_000_000,
    "RequestMethod": "POST",
    "ServiceName": "app@file",
    "ServiceURL": f"http://{A}",
    "StartUTC": "2026-12-26T15:01:43.100000233Z",
}
NGINX_JSON = (
    '{"msec":"1798297303.350","remote_addr":"192.0.2.7","request":"POST /x HTTP/1.1","status":200,'
    f'"request_time":0.250,"upstream_addr":"{B}, {A}","upstream_response_time":0.030, 0.200}}'
)


def haproxy(server: str = "app/a", timers: str = "0/40/1/199/250 200", state: str = "----", retries: str = "0") -> str:
    return HAPROXY.format(server, timers, state, retries)


def pool(name: str, **backends: str) -> model.Pool:
    places = {name: address.split(":") for name, address in backends.items()}
    entries = tuple(model.Backend(name=name, host=host, port=int(port)) for name, (host, port) in places.items())
    return model.Pool(name=name, backends=entries)


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(*lines: str, wanted: str | None = None, pools: tuple[model.Pool, ...] = (), end: str = "\n") -> Log:
    Path("log").write_text("\n".join(lines) + end)
    log = read_input("log", wanted, pools)
    assert isinstance(log, Log)
    return log


# Each request takes 250 ms. The values: backend, time of the last attempt until its response, attempts.
EXACT = {
    f'{COMBINED} msec=1798297303.350 rt=0.250 urt="0.200" ua="{A}"': (A, 200, 1),
    NGINX_JSON: (A, 200, 2),
    haproxy(): ("a", 200, 1),
    f"<134>Dec 26 15:01:43 haproxy[13092]: {haproxy(retries='+1')}": ("a", 199, 2),
    f"2026-12-26T15:01:43+0000 lb haproxy[7]: {haproxy()}": ("a", 200, 1),
    json.dumps(CADDY | {"upstream": A}): (A, 250, 1),
    json.dumps(CADDY | {"ts": "2026-12-26T15:01:43.350Z", "duration": "250ms"}): ("assumed-1", 250, 1),
    json.dumps(CADDY | {"ts": int(SECOND * 1e9 + 35e7), "duration": 250_000_000}): ("assumed-1", 250, 1),
    json.dumps(TRAEFIK | {"RetryAttempts": 1}): (A, 200, 2),
    json.dumps({"log": json.dumps(TRAEFIK) + "\n", "stream": "stdout"}): (A, 200, 1),
}
ROUGH = {
    f"{COMBINED} 0.250 0.200 {A}": (A, 200, 1),
    f"web-1  | {COMBINED} {A} 0.200 0.250": (A, 200, 1),
    f'{COMBINED} "198.51.100.1" "{B}, {A}" 502, 200 0.250 0.051, 0.200 .': (A, 200, 2),
    f'{COMBINED} rt=0.250 uct="-, 0.001" uht="-, 0.150" urt="0.030, 0.200" ua={B}, {A} us=502, 200': (A, 150, 2),
    f"{COMBINED} 0.250 0.030 : 0.200 {B} : unix:/run/a.sock": ("unix:/run/a.sock", 200, 2),
    f"{COMBINED} 124 0.250 [default-app-80] [] {B}, [::1]:80 0, 2 0.030, 0.200 502, 200 dcab": ("[::1]:80", 200, 2),
    f"{COMBINED} 0.250 0.200 {A}".replace("26/Dec/2026:16:01:43 +0100", "2026-12-26T20:31:43+05:30"): (A, 200, 1),
    "time:[27/Dec/2026:00:01:43 +0900]\tremote_addr:192.0.2.7\treq:POST /x HTTP/1.1\tstatus:200\tua:curl/8\t"
    "reqtime:0.250\tapptime:0.200\tupstream_addr:[::1]:80": ("[::1]:80", 200, 1),
    f"{COMBINED} 0.250": ("assumed-1", 250, 1),
    f'{COMBINED} 63 "all@file" "http://10.0.0.1" 250ms': (A, 250, 1),
}


@pytest.mark.parametrize("text", [*EXACT, *ROUGH])
def test_a_line_gives_the_values_of_its_request(text: str) -> None:
    log = read("2026/12/26 15:01:41 [error] 7#7: *6 connect() failed (111: Connection refused)", text)
    (line,) = log.lines
    assert (line.backend, pytest.approx(line.first_byte_ms), line.attempts) == (EXACT | ROUGH)[text]
    assert (line.total_ms, line.status, line.client, line.method) == (pytest.approx(250), 200, "192.0.2.7", "POST")
    if text in EXACT:
        assert line.arrived - SECOND == pytest.approx(0.1, abs=1e-4)
    else:  # Traefik logs the beginning, and nginx the end
        assert 0 <= (line.arrived if text.endswith("ms") else line.ended) - SECOND < 1
    notes = " ".join(log.notes)
    assert ("whole seconds" in notes, "names no backends" in notes) == (text in ROUGH, "assumed" in line.backend)
    assert log.shows_capacity == (text in EXACT and "assumed" not in line.backend)
    assert "skipped lines that are no requests: 1 (line 1" in notes


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_packed_file_from_windows_gives_the_same_requests(encoding: str) -> None:
    for text in (NGINX_JSON, haproxy(), f'{COMBINED} 63 "all@file" "http://{A}" 250ms', f"{COMBINED} 0.250 0.200 {A}"):
        Path("log.gz").write_bytes(gzip.compress(f"{text}\r\n".encode(encoding)))
        assert read_input("log.gz", None) == read(text)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (COMBINED, ["nginx", "$request_time", "log_format timed"]),
        (f"{COMBINED} 250000", ["nginx", "$request_time"]),
        ('{"remote_addr":"192.0.2.7","time_local":"26/Dec/2026:15:01:43 +0000","status":200}', ["$request_time"]),
        ('{"request_time":0.2,"status":200}', ["nginx", "$time_local"]),
        (f"{COMBINED} 0.250 {A} {B}", ["several addresses", 'ua="$upstream_addr"']),
        ("haproxy[7]: Connect from 192.0.2.7:5000 to 10.0.0.9:80 (web/HTTP)", ["HAProxy", "option httplog"]),
        (json.dumps(CADDY | {"duration": None}), ["Caddy", "`duration`", "format json"]),
        (json.dumps(TRAEFIK | {"Duration": None}), ["Traefik", "--accesslog.fields.names.Duration=keep"]),
        (json.dumps(TRAEFIK | {"Duration": -1}), ["a duration is negative"]),
        (f"{COMBINED} rt=nan", ["a duration is negative"]),
    ],
)
def test_the_error_names_the_product_the_missing_field_and_the_remedy(text: str, words: list[str]) -> None:
    with pytest.raises(LogError) as raised:
        read(text)
    assert [word for word in words if word not in str(raised.value)] == []


def test_lines_that_say_nothing_about_backends_are_skipped_with_a_note() -> None:
    down = COMBINED.replace(" 200 ", " 502 ") + " 0.000 0.000 app"
    good = f"{COMBINED} 0.250 0.200 {A}"
    log = read(COMBINED, good, f"{COMBINED} 0.000 - -", down, good[:-1], end="")
    assert sorted((line.backend, line.reason) for line in log.lines) == [("-", "pool_down"), (A, "ok")]
    assert [note for note in log.notes if note.startswith("skipped")] == [
        "skipped requests: 1 (in the first one, it has no durations ($request_time))",
        "skipped lines that are no requests: 1 (line 5: it is cut off)",
        "skipped lines without a backend, such as what nginx answered itself: 1",
    ]


@pytest.mark.parametrize(
    ("usual", "stream"),
    [
        (TRAEFIK, {"DownstreamStatus": 0}),
        (TRAEFIK, {"downstream_Content-Type": "text/event-stream"}),
        (CADDY, {"status": 101}),
        (CADDY, {"resp_headers": {"Content-Type": ["text/event-stream; charset=utf-8"]}}),
    ],
)
def test_websockets_and_event_streams_are_neither_errors_nor_slow_requests(
    usual: dict[str, object], stream: dict[str, object]
) -> None:
    assert read(json.dumps(usual), json.dumps(usual | stream)) == read(json.dumps(usual))


def test_the_error_log_of_caddy_does_not_count_requests_twice() -> None:
    assert len(read(json.dumps(CADDY), json.dumps(CADDY | {"msg": "dial tcp: connection refused"})).lines) == 1


def test_the_termination_state_of_haproxy_gives_the_outcome() -> None:
    log = read(
        haproxy(timers="0/0/-1/-1/1 503", state="SC--"),
        haproxy(timers="0/0/0/-1/2 504", state="sH--"),
        haproxy(timers="0/0/0/-1/3 -1", state="CH--"),
        haproxy("app/<NOSRV>", "0/4/-1/-1/4 503", "sQ--"),
        haproxy("web/<NOSRV>", "0/-1/-1/-1/0 200", "LR--"),
    )
    reasons = ["connect_failed", "first_byte_timeout", "client_gone", "queue_timeout"]
    assert [line.reason for line in sorted(log.lines, key=lambda line: line.total_ms)] == reasons


def test_a_tcp_connection_of_haproxy_counts_as_a_request() -> None:
    log = read("192.0.2.7:5000 [26/Dec/2026:15:01:43.100] db db/a 10/1/67 113 -- 2/1/0/0/0 0/0")
    assert [(line.total_ms, line.backend_ms, line.status) for line in log.lines] == [(67, 57, 200)]
    assert any("each TCP connection" in note for note in log.notes)


def test_addresses_choose_the_pool_and_get_the_names_of_its_backends() -> None:
    web, api = pool("web", one=A), pool("api", two=B)
    first, second = f"{COMBINED} 0.250 0.200 {A}", f"{COMBINED} 0.250 0.200 {B}"
    assert read(second, pools=(web, api)).pool == "api"
    log = read(first, second, wanted="web", pools=(web, api))
    assert [line.backend for line in log.lines] == ["one"]
    assert f"skipped the requests to backends of other pools: `{B}`" in log.notes
    with pytest.raises(LogError, match="choose one with --pool: `web`, `api`"):
        read(first, second, pools=(web, api))
    with pytest.raises(LogError, match="names no pools; remove --pool"):
        read(first, wanted="web")


def test_a_pool_may_have_another_name_in_the_log() -> None:
    web = pool("web", a=A)
    local = haproxy("web/<NOSRV>", "0/-1/-1/-1/0 200", "LR--")
    log = read(local, haproxy(), haproxy("db/x"), wanted="web", pools=(web,))
    assert (log.pool, [line.backend for line in log.lines]) == ("web", ["a"])
    assert "the requests to `app` in the log count as those of the pool `web`" in log.notes
    with pytest.raises(LogError, match="choose one with --pool"):
        read(haproxy(), haproxy("db/a"), wanted="web", pools=(web,))
    log = read(haproxy(), haproxy("db/a"), wanted="app", pools=(web,))
    assert (log.pool, len(log.lines), "skipped the requests to `db`" in log.notes) == ("web", 1, True)
    assert read(json.dumps(TRAEFIK), wanted="app").pool == "app@file"


def test_a_log_without_backends_is_spread_over_the_configured_ones() -> None:
    log = read(*[json.dumps(CADDY)] * 4, wanted="web", pools=(pool("web", a=A, b=B),))
    assert [line.backend for line in log.lines] == ["a", "b", "a", "b"]


def test_reading_ends_at_its_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reading, "SKIPPED_MAX", 3)
    monkeypatch.setattr("balancer.diagnosis.simulation.access_log.REQUESTS_MAX", 2)
    assert "only the first 2 lines were read" in read(*[haproxy()] * 9).notes
    assert "only the first 4 lines were read" in read(haproxy(), *["noise"] * 9).notes
