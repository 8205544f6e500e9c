"""What a function sees and decides, and what happens when it fails. The field X-Do names one of its deeds."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import httpx
import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.daemon import is_alive
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request

NONSENSE = [
    *("False", "{'pool': 'other'}", "1 / 0", "sys.exit(1)", "Reply(101)", "Reply('200')", "Reply(200, 5)"),
    *("Reply(200, bytes(2 << 20))", r"Reply(200, headers={'A': 'b\r\nC: d'})", "Reply(200, headers={'A B': 'c'})"),
    *("Reply(200, headers={'Content-Length': '1'})", "Decision('unlisted')", "Decision(values={'a': None})"),
    *(r"Decision(values={'a': '\n'})", r"Decision(values={'a': '\ud800'})", "Decision(values={'a': 'x' * 40000})"),
]
DEEDS = {
    "": "None",
    "show": "Reply(200, json.dumps({**vars(r), 'headers': dict(r.headers), 'body': r.body.decode()}))",
    "pid": "Reply(200, str(os.getpid()))",
    "version": "Reply(200, neighbour.VERSION)",
    "refuse": "Reply(403)",
    "redirect": "Reply(302, headers={'Location': '/in', 'Set-Cookie': ['a=1', 'b=2']})",
    "decide": "Decision(r.headers.get('X-Pool'), {'tag': r.headers['X-Tag']})",
    "print": "print('hello' * 50000)",
    "hold": "hold(r.query)",
    "sleep": "time.sleep(1e6)",
    "await": "asyncio.sleep(1e6)",
    "ignore the timeout": "stubborn()",
    "loop": "any(False for _ in itertools.count())",
    "hold the GIL": "ctypes.PyDLL(None).sleep(1000)",
    "numbers": "Reply(429, headers={'Retry-After': 5}) if r.query else Decision(values={'tag': 7})",
    "coroutine": "asyncio.sleep(0, Reply(201))",
    "terminate": "(child := fork()).terminate() or child.join()",
    "fork and exit": "fork() and os._exit(3)",
    "exit": "os._exit(3)",
    "count": "count(r.query, eval(r.headers['X-Read']))",
} | {text: text for text in NONSENSE}
RULES = f"""
import asyncio, copy, ctypes, dataclasses, itertools, json, multiprocessing, os, pickle, sys, time
import neighbour
from balancer.functions import Decision, Reply

DEEDS = {{{", ".join(f"{name!r}: lambda r: {code}{chr(10)}" for name, code in DEEDS.items())}}}

assert not os.path.exists("outage"), "no database"

def fork():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(1000,))
    child.start()
    return child

def count(name, _):
    with open(name, "a") as file:
        file.write("x")

def hold(name):
    open(name, "x").close()
    while os.path.exists(name):
        time.sleep(0.01)

async def stubborn():
    try:
        await asyncio.sleep(1e6)
    finally:
        await asyncio.sleep(1e6)

def plain(request):
    return DEEDS[request.headers.get("X-Do", "")](request)

async def awaited(request):
    result = plain(request)
    return await result if asyncio.iscoroutine(result) else result
"""


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("functions")
    (folder / "rules.py").write_text(RULES)
    (folder / "neighbour.py").write_text("VERSION = '1'")
    patient = {"function": "rules.py:plain", "timeout": "1m", "concurrency": 2, "pools": ["other"]}
    login = {"users": ["alice:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M="]}
    tagged = {side: {"set": {"X-Decided": "{python.tag}"}} for side in ("request", "response")}
    routes: dict[str, dict[str, Any]] = {
        "usual": {"python": patient, "headers": tagged, "mirror": "copies"},
        "logged": {"python": patient, "access_log": {"path": "tags.log", "format": "tag={python.tag}"}},
        "body": {"python": patient | {"body": "200KiB"}, "pool": "twice", "retry_non_idempotent": True},
        "cached": {"python": patient, "cache": "1h"},
        "login": {"python": patient | {"body": "1MiB"}, "basic_auth": login, "cors": ["https://a.test"]},
        "office": {"python": patient, "basic_auth": login, "allow": "127.0.0.0/8", "satisfy": "any"},
        "limited": {"python": patient | {"body": "1MiB"}, "timeout": "200ms"},
        "plain": {"python": {"function": "rules.py:plain", "timeout": "500ms", "concurrency": 2}},
        "awaited": {"python": {"function": "rules.py:awaited", "timeout": "500ms"}},
        "calls": {"python": patient | {"body": "1MiB"}, "pool": "calls"},
        "moved": {"python": patient, "rewrite": {"to": "/store/{python.tag}"}, "cache": "1h"},
        "open": {},
    }
    listed = [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": "app", **routes[name]} for name in routes]
    pools: dict[str, Any] = {
        name: {"backends": [f"127.0.0.1:{origin.port}"], "host": name} for name in ("app", "other", "copies")
    }
    pools["calls"] = pools["app"] | {"protocol": "http2"}
    listeners = {"web": {"bind": "127.0.0.1:0"}, "hasty": {"bind": "127.0.0.2:0", "timeouts": {"body_idle": "100ms"}}}
    listeners["behind"] = {
        "bind": "127.0.0.3:0",
        "trusted_proxies": "127.0.0.0/8",
        "trusted_for": ["address", "scheme", "host"],
    }
    with Origin() as second:
        second.scripts, second.requests = origin.scripts, origin.requests
        pools["twice"] = {"backends": [f"127.0.0.1:{each.port}" for each in (origin, second)], "retry": {}}
        settings = {"workers": 1, "listeners": listeners, "pools": pools}
        scene = Scene({**settings, "routes": [*listed, {"name": "files", "files": "."}]}, folder)
        assert eventually(lambda: len(scene.daemon.events("function.started")) == 3)
        yield scene
        scene.close()
    assert not [each for each in origin.requests if "never" in each.target]
    assert "Traceback" not in scene.daemon.stderr


def do(scene: Scene, target: str, deed: str = "", *fields: str) -> Message:
    return scene.ask("web", target, f"X-Do: {deed}", *fields)


def pid_of(scene: Scene, route: str) -> int:
    answers: list[Message] = []

    def is_served() -> bool:
        answers.append(do(scene, f"/{route}", "pid"))
        return answers[-1].status == 200

    assert eventually(is_served)
    return int(answers[-1].body)


def command(scene: Scene, *arguments: str) -> str:
    argv = [sys.executable, "-m", "balancer", *arguments, "--admin", scene.daemon.admin]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE)
    return " ".join((done.stdout + done.stderr).split())


def test_the_function_sees_the_normalised_request_and_only_a_verified_user(scene: Scene) -> None:
    alice = "Authorization: Basic YWxpY2U6dGVzdA=="
    body = "x" * 500_000
    fields = ("X-Do: show", "A: 1", "a: 2", alice)
    seen = json.loads(scene.ask("web", "/x/../login/%61;p?q=%20", *fields, method="PUT", body=body.encode()).body)
    assert seen.pop("headers")["a"] == "1, 2"
    assert [seen.pop(name) for name in ("scheme", "target", "values")] == ["http", "/x/../login/%61;p?q=%20", {}]
    assert list(seen.values()) == ["PUT", "a", "/login/a", "q=%20", "127.0.0.1", "alice", body]
    for route in ("/usual", "/office"):
        assert json.loads(do(scene, route, "show", alice).body)["user"] is None
    assert do(scene, "/login/never", "show").status == 401


def test_a_function_is_called_again_only_for_readings_that_it_can_tell_apart(scene: Scene) -> None:
    whole = ("vars(r)", "repr(r)", "copy.copy(r).path", "dataclasses.replace(r)", "pickle.loads(pickle.dumps(r)).path")
    calls = {"r.target, r.user, r.values": 1, "r.host": 2, "r.path": 4, **dict.fromkeys(whole, 8)}
    for number, (read, expected) in enumerate(calls.items()):
        fields = "X-Do: count", f"X-Read: {read}", "X-Forwarded-Host: public.test"
        assert scene.ask("behind", f"/usual/%40a%2Fb?calls{number}", *fields).status == 200, read
        assert len((scene.daemon.folder / f"calls{number}").read_text()) == expected, read


def test_a_decision_reaches_pool_fields_and_log_but_not_the_next_request(scene: Scene, origin: Origin) -> None:
    with scene.connect("web") as client:
        client.send(request("/usual/1", "X-Do: decide", "X-Pool: other", "X-Tag: t") + request("/usual/1"))
        assert [client.response().field("x-decided") for _ in range(2)] == ["t", ""]
    assert eventually(lambda: len(origin.seen("/usual/1")) == 4)
    seen = {(each.field("host"), each.field("x-decided")) for each in origin.seen("/usual/1")}
    assert seen == {("other", "t"), ("copies", "t"), ("app", ""), ("copies", "")}
    do(scene, "/logged", "decide", "X-Tag: t")
    assert eventually(lambda: (scene.daemon.folder / "tags.log").read_text() == "tag=t\n")


def test_a_decision_gives_the_path_of_the_backend(scene: Scene, origin: Origin) -> None:
    for method, tag in (("GET", "a"), ("GET", "b/c"), ("POST", "d")):
        assert scene.ask("web", "/moved", "X-Do: decide", f"X-Tag: {tag}", method=method).status == 200
        assert len(origin.seen(f"/store/{tag}")) == 1
    assert do(scene, "/moved", "decide", "X-Tag: ../never").status == 400
    assert do(scene, "/moved?never").status == 500
    assert "/store/(python.tag)" in command(scene, "explain", "GET", scene.daemon.listening["web"][0] + "/moved")


def test_a_reply_can_repeat_fields(scene: Scene) -> None:
    got = do(scene, "/usual/never", "redirect")
    assert (got.status, got.field("location"), got.all("set-cookie")) == (302, "/in", ["a=1", "b=2"])


def test_values_and_fields_can_be_integers(scene: Scene) -> None:
    assert do(scene, "/usual", "numbers").field("x-decided") == "7"
    assert do(scene, "/usual/never?reply", "numbers").field("retry-after") == "5"


def test_a_plain_decorator_can_return_a_coroutine(scene: Scene) -> None:
    assert do(scene, "/usual/never", "coroutine").status == 201


def test_a_forked_child_obeys_signals_and_hides_no_crash(scene: Scene) -> None:
    assert do(scene, "/usual", "terminate").status == 200
    assert do(scene, "/usual/never", "fork and exit").status == 500
    assert do(scene, "/usual").status == 200


def test_no_kind_of_request_bypasses_the_function(scene: Scene) -> None:
    preflight = ("X-Do: refuse", "Origin: https://a.test", "Access-Control-Request-Method: PUT")
    assert scene.ask("web", "/usual/never", *preflight, method="OPTIONS").status == 403
    assert scene.ask("web", "/login/never", *preflight, method="OPTIONS").status == 204
    assert do(scene, "/usual/never", "refuse", "Connection: upgrade", "Upgrade: websocket").status == 403
    assert do(scene, "/office/never", "refuse").status == 403
    assert scene.logged(route="office", status=403)["reason"] == "function_refused"


def test_the_cache_keeps_decisions_apart(scene: Scene, origin: Origin) -> None:
    origin.on("/cached", lambda talk, got: bool(talk.send(ok((got.field("host") + got.field("x-tag")).encode()))))
    cases = {b"appa": ["X-Tag: a"], b"appb": ["X-Tag: b"], b"othera": ["X-Tag: a", "X-Pool: other"]}
    for expected, fields in [*cases.items()] * 3:
        assert do(scene, "/cached", "decide", *fields).body == expected
    assert len(origin.seen("/cached")) == 3
    assert do(scene, "/cached", "refuse", "X-Tag: a").status == 403
    scene.ask("web", "/cached", method="DELETE")
    assert eventually(lambda: do(scene, "/cached", "decide", "X-Tag: a") and len(origin.seen("/cached")) > 4)


def test_a_chunked_body_is_invited_once_and_can_be_retried(scene: Scene, origin: Origin) -> None:
    def fail_once(talk: Talk, got: Message) -> None:
        if len(origin.seen("/body/retry")) > 1:
            talk.send(ok(got.body, "Connection: close"))

    origin.on("/body/retry", fail_once)
    piece = os.urandom(1024)
    with scene.connect("web") as client:
        client.send(request("/body/retry", "Transfer-Encoding: chunked", "Expect: 100-continue", method="POST"))
        assert client.response(interim=True).status == 100
        client.send(b"400\r\n%b\r\n" % piece * 200 + b"0\r\n\r\n" + request("/open"))
        assert client.response(interim=True).body == piece * 200
        assert client.response().status == 200
    assert [each.field("expect") for each in origin.seen("/body/retry")] == ["", ""]


def test_large_and_late_bodies_are_refused(scene: Scene) -> None:
    for sent, status in (
        (request("/body/never", "Content-Length: 204801", "Expect: 100-continue", method="POST"), 413),
        (request("/body/never", "Transfer-Encoding: chunked", method="POST") + b"32001\r\n" + bytes(204801), 413),
        (request("/limited/never", "Content-Length: 1", method="POST"), 504),
    ):
        with scene.connect("web") as client:
            assert client.send(sent).response(interim=True).status == status


@pytest.mark.parametrize("kind", ["text/plain", "application/grpc"])
def test_a_stalled_body_times_out(scene: Scene, kind: str) -> None:
    with Http2Client.connect(scene.daemon.address("hasty")) as client:
        client.head(client.begin(f"/calls/never/{kind}", ("content-type", kind), method="POST", end=False))
    assert scene.logged(target=f"/calls/never/{kind}")["reason"] == "body_timeout"


def test_the_memory_for_bodies_returns(scene: Scene) -> None:
    """Together, these bodies exceed the budget."""
    sent = request("/body/never", "X-Do: refuse", method="POST", body=bytes(200 * 1024))
    with scene.connect("web") as client:
        assert {client.send(sent).response().status for _ in range(700)} == {403}


def test_the_code_is_never_served(scene: Scene) -> None:
    (scene.daemon.folder / "__pycache__").mkdir()
    for name in ("__pycache__/rules.cpython-311.pyc", "public.txt"):
        (scene.daemon.folder / name).write_text("x")
    names = ("public.txt", "rules.py", "neighbour.py", "__pycache__/rules.cpython-311.pyc")
    assert [do(scene, f"/{name}").status for name in names] == [200, 404, 404, 404]


def test_print_goes_to_the_log(scene: Scene) -> None:
    assert do(scene, "/usual", "print").status == 200
    assert eventually(lambda: any("hello" in each["text"] for each in scene.daemon.events("function.printed")))


def test_nonsense_fails_only_its_request_and_is_explained(scene: Scene) -> None:
    pid = pid_of(scene, "usual")
    for deed in NONSENSE:
        assert do(scene, "/logged/never", deed).status == 500, deed
    assert do(scene, "/usual/never/why", "1 / 0").status == 500
    assert pid_of(scene, "usual") == pid
    why = command(scene, "why", scene.logged(target="/usual/never/why")["id"])
    assert re.search(r'function_failed rules.py:plain: Traceback .*rules.py", line \d+.* ZeroDivisionError', why)
    assert eventually(lambda: command(scene, "status").count("route logged: rules.py:plain: ") == 1)
    assert "rules.py:plain decides" in command(scene, "explain", "GET", scene.daemon.listening["web"][0] + "/usual")


@pytest.mark.parametrize(
    ("route", "deed"),
    [
        ("plain", "loop"),
        ("plain", "hold the GIL"),
        ("awaited", "sleep"),
        ("awaited", "exit"),
        ("awaited", "ignore the timeout"),
    ],
)
def test_a_broken_process_is_replaced_and_others_notice_nothing(scene: Scene, route: str, deed: str) -> None:
    pid = pid_of(scene, route)
    assert do(scene, f"/{route}/never", deed).status in (500, 504)

    def has_ended() -> bool:
        assert [do(scene, other).status for other in ("/open", "/usual")] == [200, 200]
        return not is_alive(pid)

    assert eventually(has_ended)
    assert pid_of(scene, route) != pid


def test_an_async_function_is_cancelled_in_its_process(scene: Scene) -> None:
    pid = pid_of(scene, "awaited")
    assert [do(scene, "/awaited/never", "await").status for _ in range(4)] == [504] * 4
    assert eventually(lambda: re.search(r"rules.py:\d+: the call was cancelled", scene.daemon.stderr))
    assert pid_of(scene, "awaited") == pid


def test_requests_wait_for_their_turn_only_for_a_while(scene: Scene) -> None:
    pid = pid_of(scene, "plain")
    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect("web")) for _ in range(12)]
        for client in clients:
            client.send(request("/plain/never", "X-Do: sleep"))
        assert {client.response().status for client in clients} == {503, 504}
    assert eventually(lambda: not is_alive(pid))


@pytest.mark.parametrize("route", ["usual", "plain"])
def test_a_client_that_leaves_neither_causes_nor_hides_a_replacement(scene: Scene, route: str) -> None:
    pid = pid_of(scene, route)
    mark = scene.daemon.folder / route
    client = scene.connect("web").send(request(f"/{route}/never?{route}", "X-Do: hold"))
    assert eventually(mark.exists)
    client.reset()
    scene.logged(target=f"/{route}/never?{route}")
    if route == "usual":
        mark.unlink()
        assert pid_of(scene, route) == pid
    else:
        assert eventually(lambda: not is_alive(pid))
        assert "in hold" in scene.daemon.events("function.failed")[-1]["error"]


def test_a_process_that_cannot_start_again_is_one_problem(scene: Scene) -> None:
    def problems() -> list[str]:
        status = httpx.get(f"{scene.daemon.admin}/api/v1/status", headers=scene.daemon.admin_headers, timeout=PATIENCE)
        found = status.json()["problems"]
        return [each["text"].rpartition(": ")[2] for each in found if "rules.py:plain" in each["text"]]

    for _ in range(10):
        do(scene, "/logged/never", "1 / 0")
    assert eventually(problems)
    outage = scene.daemon.folder / "outage"
    outage.touch()
    do(scene, "/usual/never", "exit")
    assert eventually(lambda: problems() == ["no database"])
    outage.unlink()
    assert eventually(lambda: "no database" not in problems())


def test_only_an_accepted_reload_changes_the_code(scene: Scene) -> None:
    neighbour = scene.daemon.folder / "neighbour.py"
    neighbour.write_text("VERSION = '2'\nimport missing_library")
    refused = by_request(scene.daemon)
    assert not refused.ok
    assert "neighbour.py:2: ModuleNotFoundError" in refused.text
    for _ in range(3):
        assert do(scene, "/usual/never", "exit").status == 500
        assert do(scene, "/usual", "version").body == b"1"
    neighbour.write_text("VERSION = '3'")
    assert by_request(scene.daemon, "?dry_run=1").ok
    assert do(scene, "/usual", "version").body == b"1"
    assert "function rules.py:plain: imported again" in by_request(scene.daemon).text
    assert do(scene, "/usual", "version").body == b"3"
    assert eventually(lambda: sum(is_alive(each["pid"]) for each in scene.daemon.events("function.started")) == 3)
