"""The processes of functions: their start, their replacement and their end."""

import asyncio
import os
import signal
import socket
import tempfile
from pathlib import Path
from typing import cast

import pytest
import uvloop

from balancer.config.model import Function
from balancer.daemon.functions import process
from balancer.daemon.functions.functions import SupervisedFunction
from balancer.errors import Outcome
from balancer.proxy.functions import link, messages
from balancer.proxy.functions.route_function import Call
from tests.support.daemons.daemon import Daemon, children_of, is_alive
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Scene, Talk, eventually, request
from tests.support.daemons.upgrades import upgrade


@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("\ndef check(:", "rules.py:2: SyntaxError"),
        ("def other(request): pass", "has no attribute 'check'"),
        ("def check(): pass", "too many positional arguments"),
        ("import missing_library", "or set `python.interpreter`"),
        ("import os; os._exit(3)", "its process ended with"),
        ("import time; time.sleep(1000)", "did not answer for 0.3 s"),
    ],
)
def test_an_unusable_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str, problem: str) -> None:
    if "sleep" in code:
        monkeypatch.setattr(process, "IMPORT_TIMEOUT", 0.3)
    (tmp_path / "rules.py").write_text(code)

    async def start() -> str:
        function = SupervisedFunction(Function(file=str(tmp_path / "rules.py"), name="check"))
        try:
            return await function.start(tmp_path)
        finally:
            await function.end()

    assert problem in uvloop.run(start())


class Caller:
    """A call without an exchange. Its `result` is the body of the reply, or the reason of the failure."""

    client = ""

    def __init__(self, to: link.Link, size: int = 0) -> None:
        self.result: asyncio.Future[bytes | str] = asyncio.Future()
        self._size = size
        to.submit(cast(Call, self))

    def message(self) -> bytes:
        return messages.pack_call(b"GET\na\n/\n\n\nhttp /  \r\n", b"", bytes(self._size))

    def may_resend(self, sends_max: int) -> bool:
        return True

    def fail(self, outcome: Outcome, problem: str) -> None:
        self.result.set_result(outcome.reason)

    def answered(self, answer: bytes) -> None:
        self.result.set_result(messages.unpack_answer(answer)[1])


@pytest.mark.parametrize(("kind", "sleep"), [("def", "time.sleep"), ("async def", "await asyncio.sleep")])
def test_a_replacement_loses_and_repeats_no_call(tmp_path: Path, kind: str, sleep: str) -> None:
    (tmp_path / "rules.py").write_text(f"""
import asyncio, os, time
from balancer_client.functions import Reply
calls = open("calls", "ab", buffering=0)
{kind} check(request):
    calls.write(b"x")
    {sleep}(0.02)
    return Reply(200, str(os.getpid()))
""")
    function = Function(file=str(tmp_path / "rules.py"), name="check", timeout=PATIENCE, concurrency=4)
    results: list[bytes | str] = []

    async def keep_calling(to: link.Link, size: int, old_pid: bytes | str) -> None:
        results.append(await Caller(to, size).result)
        while results[-1] == old_pid:
            results.append(await Caller(to, size).result)

    async def replace(listener: socket.socket) -> None:
        old, new = process.FunctionProcess(function), process.FunctionProcess(function)
        to = link.Link(function, os.fsencode(listener.getsockname()))
        try:
            sources = await old.start(listener, {})
            results.append(await Caller(to).result)
            calling = asyncio.gather(*(keep_calling(to, size, results[0]) for size in (0, 500_000) * 3))
            await new.start(listener, sources)
            draining = asyncio.create_task(old.drain())
            await calling
            draining.cancel()
        finally:
            await asyncio.gather(old.end(), new.end())

    with tempfile.TemporaryDirectory() as folder, socket.create_server(f"{folder}/s", family=socket.AF_UNIX) as sock:
        uvloop.run(replace(sock))
    assert [each.isdigit() for each in set(results)] == [True, True]
    assert (tmp_path / "calls").stat().st_size == len(results)


def test_a_process_exists_only_with_the_key_and_ends_with_the_supervisor() -> None:
    route = {"name": "all", "respond": {"status": 200}}
    settings = {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": [route]}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "rules.py").write_text(
            "import ctypes, subprocess\n"
            "def check(request): subprocess.Popen(['sleep', '100']); ctypes.PyDLL(None).sleep(100)"
        )
        with Daemon(settings, folder) as daemon:
            assert {*children_of(daemon.pid)} == {daemon.fork_server, *daemon.workers().values()}
            route["python"] = {"function": "rules.py:check", "timeout": "1m"}
            daemon.write(settings)
            assert by_request(daemon).ok
            pid = daemon.events("function.started")[0]["pid"]
            assert [each.stat().st_mode & 0o777 for each in daemon.runtime_dir.glob("python-*")] == [0o700]
            with Talk(socket.create_connection(daemon.address("web"))) as client:
                client.send(request())
                assert eventually(lambda: children_of(pid))
                family = [pid, *children_of(pid)]
                os.kill(daemon.pid, signal.SIGKILL)
                assert eventually(lambda: not any(map(is_alive, family)))


def test_a_function_fails_alone_at_a_cold_start_and_at_a_reload(tmp_path: Path) -> None:
    imports = {"late": "open('database')", "hanging": "import time; time.sleep(1000)", "broken": "def ("}
    routes: list[dict[str, object]] = [{"match": {"path": "/open"}, "respond": {"status": 200}}]
    for name, code in imports.items():
        (tmp_path / f"{name}.py").write_text(f"{code}\ndef check(request): pass")
        function = {"function": f"{name}.py:check", "timeout": "1m"}
        routes.append({"match": {"path": f"/{name}"}, "python": function, "respond": {"status": 200}})
    settings = {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes}
    scene = Scene(settings, tmp_path)
    with scene.daemon as daemon:
        assert [scene.ask("web", path).status for path in ("/open", "/late", "/broken")] == [200, 500, 500]
        daemon.write(settings | {"routes": routes[:2]})
        reloaded = by_request(daemon)
        assert reloaded.ok
        assert "late.py:check stays down" in reloaded.text
        (tmp_path / "database").touch()
        assert eventually(lambda: scene.ask("web", "/late").status == 200)

        (tmp_path / "database").unlink()
        reloaded = by_request(daemon)
        assert reloaded.ok
        assert "late.py:check keeps its old process" in reloaded.text
        status, answer = upgrade(daemon)
        assert status != 200
        assert "FileNotFoundError" in str(answer)
        (tmp_path / "late.py").write_text("open('database')  # changed")
        assert not by_request(daemon).ok
        assert scene.ask("web", "/late").status == 200
