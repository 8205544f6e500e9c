"""Sorts tests into the tiers default, `ci` and `full` by their kind.

Invariant: a default test runs in one process, unless `SMOKE` names it.
"""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from itertools import islice
from pathlib import Path
from threading import current_thread
from traceback import walk_stack
from typing import Any, TypeVar

import pytest
from hypothesis import settings

Case = TypeVar("Case")

WITH_PROCESSES = ("tests/integration/", "tests/conformance/")
"""The tests in these folders get the mark `ci`."""

SMOKE = {
    "HTTP/1.1": "http/test_exchanges.py::test_each_answer_belongs_to_its_request",
    "HTTP/2": "http2/test_http2_settings.py::test_clients_can_use_http2_without_tls_if_the_listener_allows_it",
    "HTTP/3": "http3/test_http3_listeners.py::test_a_client_finds_http3_and_the_operator_sees_it",
    "TLS": "tls/test_tls.py::test_both_versions_of_tls_are_supported",
    "WebSocket": "http/test_websockets.py::test_messages_arrive_unchanged_in_both_directions",
    "gRPC": "grpc/test_calls.py::test_the_operator_sees_the_status",
    "JWT": "logins/test_jwt.py::test_only_a_request_with_a_token_reaches_the_backend",
    "FastCGI": "sites/test_php.py::test_a_script_gets_the_parameters",
    "TCP": "tcp/test_streams.py::test_a_tcp_server_can_send_first_and_the_connection_has_one_log_line",
    "UDP": "udp/test_sessions.py::test_clients_are_balanced_and_keep_their_way",
    "etcd's JSON": "coordination/test_member_process.py::test_a_single_member_returns_what_was_written",
    "etcd's gRPC": "coordination/test_grpc_clients.py::test_grpc_and_json_share_the_keys_and_the_port",
    "ZooKeeper": "zookeeper/test_port.py::test_requests_in_a_row_keep_their_order",
}
"""The default tests with a real daemon, below tests/integration: one for each protocol and each API of the cluster."""

_SMOKE_FILES = {f"tests/integration/{test.partition('::')[0]}" for test in SMOKE.values()}
_MARKS_CI = re.compile(rb"mark\.ci\b|others_in_ci|examples_in_ci|seeds_in_ci")
_TOOLS = ("openssl", "git")  # they only prepare a test's input, and end at once
_PROJECT = Path(__file__).resolve().parents[3]
_OWN_CODE = tuple(f"{_PROJECT / folder}/" for folder in ("balancer", "loadtest", "tests"))


@dataclass
class Run:
    """What the command line has chosen. tests/conftest.py sets it before any test is imported."""

    is_default: bool = False
    is_ci: bool = False
    scale: int = 1


RUN = Run()


def scaled(size: int) -> int:
    """The size of a case of `full`, multiplied by `--scale`."""
    return size * RUN.scale


def sampled(cases: Iterable[Case], step: int) -> list[Case]:
    """One of each `step` cases, for `full`. `--scale` takes more, and all of them from `step` on."""
    return list(cases)[:: max(1, step // RUN.scale)]


def examples_in_ci(count: int) -> Callable[[Any], Any]:
    """A test of Hypothesis, or a `TestCase` of it, draws the usual few examples by default, and `count` in `ci`."""

    def decorate(test: Any) -> Any:
        if RUN.is_default:
            return test
        if isinstance(getattr(test, "settings", None), settings):
            test.settings = settings(test.settings, max_examples=scaled(count))
        else:
            test = settings(max_examples=scaled(count))(test)
        return pytest.mark.ci(test) if RUN.is_ci else test

    return decorate


def others_in_ci(cases: Iterable[Any], default: int = 1, *, unpack: bool = False) -> list[Any]:
    """The first cases as they are, and all others with the marker `ci`. For `parametrize` and `params`.

    With `unpack`, each case has the values of several parameters.
    """
    rest = iter(cases)
    first = list(islice(rest, default))
    return first + [pytest.param(*(case if unpack else [case]), marks=pytest.mark.ci) for case in rest]


def seeds_in_ci(count: int, *, default: int) -> pytest.MarkDecorator:
    """The parameter `seeds` has the first `default` of `count` seeds, and in `ci` the others."""
    return pytest.mark.parametrize("seeds", others_in_ci([range(default), range(default, count)]), ids=str)


def may_have_default_tests(file: str) -> bool:
    """`file` is relative to the project. A default run imports no other file, so those may need the extra `ci`."""
    return not file.startswith(WITH_PROCESSES) or file in _SMOKE_FILES


@cache
def may_have_ci_tests(file: str) -> bool:
    """Decides by the text, because an import costs much more. `hidden_from_ci` finds the tests that this misses."""
    return file.startswith(WITH_PROCESSES) or bool(_MARKS_CI.search((_PROJECT / file).read_bytes()))


def hidden_from_ci(items: Iterable[pytest.Item]) -> set[str]:
    """The files that `-m ci` would not collect, although they get the mark from another module."""
    files = {item.nodeid.partition("::")[0] for item in items if item.get_closest_marker("ci")}
    return {file for file in files if not may_have_ci_tests(file)}


def assign(item: pytest.Item) -> None:
    """Give the mark `ci` to a test that needs it because of its folder."""
    if item.nodeid.startswith(WITH_PROCESSES) and must_stay_in_process(item):
        item.add_marker(pytest.mark.ci)


def must_stay_in_process(item: pytest.Item) -> bool:
    is_smoke = item.nodeid.partition("[")[0].removeprefix("tests/integration/") in SMOKE.values()
    return not is_smoke and not any(mark.name in ("ci", "full") for mark in item.iter_markers())


@contextmanager
def programs_refused() -> Iterator[None]:
    """Fail the test if it starts a program with `subprocess`.

    Some starts do not count, because they depend on which tests ran before: those of other threads, of imports, and of
    libraries, which ask the system something once.
    """
    start, thread = subprocess.Popen.__init__, current_thread()

    def guarded(self: Any, args: Any, *more: Any, **options: Any) -> None:
        program = Path(os.fsdecode(args if isinstance(args, str | bytes | os.PathLike) else args[0])).name
        if program not in _TOOLS and current_thread() is thread and _is_own_start():
            pytest.fail(f"a default test starts the program {program}: mark it with `pytest.mark.ci`")
        start(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", guarded)
        yield


def _is_own_start() -> bool:
    """Whether the project's code calls `Popen`, directly or through `subprocess` or asyncio, and not in an import."""
    frames = [frame for frame, _ in walk_stack(sys._getframe(2))]
    packages = [frame.f_globals.get("__name__", "").partition(".")[0] for frame in frames]
    caller = next(frame for frame, name in zip(frames, packages, strict=True) if name not in ("subprocess", "asyncio"))
    return caller.f_code.co_filename.startswith(_OWN_CODE) and "importlib" not in packages
