"""The key `python`: its checks, the limits of its calls, and versions that do not know it."""

import asyncio
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from balancer.cli.local_config import read_local_config
from balancer.config.model import Function
from balancer.config.model.function_fields import is_shown
from balancer.daemon.loading.loader_main import read
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig
from balancer.daemon.starting.start_checks import StartChecks
from balancer.errors import FUNCTION_BUSY, ProtocolError
from balancer.functions import Decision, Reply, Request
from balancer.proxy.exchange.held_body import SHARE, Budget, HeldBody
from balancer.proxy.functions.link import QUEUE_MAX, Link

VALID = "pool: a, python: {function: 'rules.py:check', pools: [b]}"


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("rules.py").write_text("raise SystemExit('a check must not run this')\ndef check(request): pass")
    Path("broken.py").write_text("\ndef check(:")


def loaded(route: str) -> object:
    Path("site.yaml").write_text(
        "listeners: {web: {bind: '127.0.0.1:0'}}\n"
        "pools: {a: {backends: ['127.0.0.1:1']}, b: {backends: ['127.0.0.1:2']}}\n"
        f"routes: [{{name: r, {route}}}]"
    )
    return read("site.yaml")


def test_the_pools_of_a_function_count_as_used() -> None:
    answer = loaded(VALID)
    assert isinstance(answer, GoodConfig)
    assert answer.warnings == ()


@pytest.mark.parametrize(
    ("route", "problem"),
    [
        ("pool: a, python: rules.py", "names no function"),
        ("pool: a, python: 'missing.py:check'", "missing.py"),
        ("pool: a, python: 'broken.py:check'", "broken.py:2: SyntaxError"),
        ("pool: a, python: {function: 'rules.py:check', interpreter: python9}", "there is no file"),
        (VALID.replace("[b]", "[c]"), "there is no pool"),
        (VALID.replace("pool: a", "redirect: /x"), "needs the action pool or split"),
        (VALID.replace("[b]", "[b], values: {a: '{python.a}'}"), "as its input"),
        ("pool: a, rewrite: {to: '/a/{python.x}'}", "add `python` to the route"),
        ("files: ., python: 'rules.py:check', rewrite: {to: '/a/{python.x}'}", "cannot choose a path for `files`"),
        (VALID + ", match: {values: {'{python.x}': y}}", "runs only after conditions"),
    ],
)
def test_mistakes_are_refused(route: str, problem: str) -> None:
    answer = loaded(route)
    assert isinstance(answer, BadConfig)
    assert problem in answer.problems[0]


def test_a_value_without_a_function_gets_a_warning() -> None:
    assert "always empty without `python`" in str(loaded("pool: a, headers: {request: {set: {A: '{python.x}'}}}"))


@pytest.mark.parametrize("text", ["secret", "secret-{host}", "{{secret}}", "{map.keys}", "{python.key}"])
def test_a_function_sees_no_text_that_may_be_the_credential_of_the_backend(text: str) -> None:
    assert not is_shown("X-Pass", text)


@pytest.mark.parametrize(
    ("name", "text", "is_absent"),
    [
        ("X-Pass", "secret", True),
        ("X-Tenant", "{python.tenant}", True),
        ("X-Api-Key", "secret", False),
        ("X-Url", "{scheme}://{host}", False),
        ("X-Forwarded-Proto", "https", False),
    ],
)
def test_reading_an_absent_field_gets_a_warning(name: str, text: str, is_absent: bool) -> None:
    Path("rules.py").write_text(f"def check(request): print(request.headers.get({name!r}))")
    answer = loaded(f"{VALID}, headers: {{request: {{set: {{{name}: '{text}'}}}}}}")
    assert isinstance(answer, GoodConfig)
    assert (f"{{header.{name}}}" in str(answer.warnings)) == is_absent


def test_a_client_cannot_fill_the_queue_and_clients_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Mock()
    monkeypatch.setattr("balancer.proxy.functions.link._Connection", Mock(return_value=connection))

    async def fill() -> None:
        link = Link(Function(file="rules.py", name="check", concurrency=1), b"")
        fail = Mock()
        for client in "a" * (int(QUEUE_MAX * SHARE) + 2) + "bb":
            link.submit(Mock(fail=fail, client=client))
        assert [call.args[0] for call in fail.call_args_list] == [FUNCTION_BUSY]
        for _ in range(6):
            link.release(connection)
        assert "".join(call.args[0].client for call in connection.send.call_args_list) == "aababaa"
        link.submit(Mock(fail=fail, client="a"))
        assert fail.call_count == 1

    asyncio.run(fill())


def test_the_bodies_of_a_client_leave_room_for_others() -> None:
    budget = Budget(16)
    first, second, other = (HeldBody(budget, client, Mock()) for client in "aab")
    first.add(bytes(12), False)
    with pytest.raises(ProtocolError):
        second.add(b"c", False)
    other.add(b"xyz", True)
    first.add(b"", True)
    first.release()
    second.add(b"cde", True)
    assert second.content == b"cde"


def test_a_request_of_a_unit_test_ignores_the_case_of_names() -> None:
    assert Request(headers={"X-Key": "a"}).headers["x-KEY"] == "a"


@pytest.mark.parametrize(
    ("code", "is_missing"),
    [
        ("def chek(request): pass", True),
        ("class Rules:\n    def check(self, request): pass", True),
        ("if True:\n    async def check(request): pass", False),
        ("from shop import verify as check", False),
        ("from shop import *", False),
        ("check = make()", False),
    ],
)
def test_a_wrong_name_gets_a_warning(code: str, is_missing: bool) -> None:
    Path("rules.py").write_text(code)
    answer = loaded(VALID.replace("[b]", f"[b], interpreter: {sys.executable}"))
    assert isinstance(answer, GoodConfig)
    assert ("defines no `check`" in str(answer.warnings)) == is_missing


def test_check_finds_an_interpreter_that_the_user_cannot_run() -> None:
    loaded(VALID.replace("[b]", "[b], interpreter: broken.py"))
    warnings = read_local_config("site.yaml", StartChecks("site.yaml")).warnings
    assert any("broken.py is closed" in str(each) for each in warnings)


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        ("request.path = '/a'", "rewrite.to"),
        ("request.headers['A'] = 'b'", "headers.request.set"),
        ("del request.headers['A']", "headers.request.remove"),
        ("request.values['groups']", "python.values"),
        ("Reply(200, {'a': 1})", "json.dumps"),
        ("Reply('forbidden', 403)", "number first"),
        ("Decision({'a': 'b'})", "values="),
        ("Decision(values={'a': b'b'})", "a string or an integer"),
    ],
)
def test_a_mistake_gets_advice(code: str, advice: str) -> None:
    with pytest.raises((AttributeError, KeyError, TypeError), match=advice):
        exec(code, {"request": Request(), "Reply": Reply, "Decision": Decision})


def test_pairs_repeat_a_field() -> None:
    assert Reply(200, headers=[("A", "b"), ("A", 1)]).headers == {"A": ["b", "1"]}
