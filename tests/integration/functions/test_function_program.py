"""A function's process behaves like any Python program: its import, its output, its errors and its end."""

import asyncio
import bz2
import gzip
import lzma
import os
import pwd
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop
from structlog.testing import capture_logs

from balancer.config.model import Function
from balancer.daemon.functions import output, process
from balancer.daemon.functions.functions import SupervisedFunction
from balancer.proxy.functions import messages

type Events = list[Any]
IMPORTS = "import asyncio, atexit, ctypes, gzip, logging, os, threading, time; from balancer.functions import *\n"
CALL = messages.pack_call("GET\na\n/\n\n\nhttp /  \r\nName: José".encode(), b"", b"")


@pytest.fixture(autouse=True)
def events(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Events]:
    monkeypatch.chdir(tmp_path)
    with capture_logs() as captured:
        yield captured


async def call(address: bytes) -> Any:
    """Return the body of a Reply, or else the result."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        connection.sendall(CALL)
        connection.setblocking(False)
        answer = await loop.sock_recv(connection, 65536)
    if answer == messages.GO_ON:
        return None
    result, body = messages.unpack_answer(answer)
    return body or result


def run(code: str, *, file: str = "rules.py", calls: int = 1, timeout: float = 60) -> Any:
    """Start the function `check`, call it, and end it. Return the first result."""
    Path(file).write_text(IMPORTS + code)

    async def live() -> Any:
        function = SupervisedFunction(Function(file=os.path.abspath(file), name="check", timeout=timeout))
        try:
            assert await function.start(Path.cwd()) == ""
            return (await asyncio.gather(*(call(function.address) for _ in range(calls))))[0]
        finally:
            await function.end()

    return uvloop.run(live())


def printed(events: Events) -> list[tuple[str, str]]:
    return [(each["log_level"], each["text"]) for each in events if each["event"] == "function.printed"]


def failures(events: Events) -> list[str]:
    return [each["error"] for each in events if each["event"] == "function.failed"]


@pytest.mark.parametrize("is_daemon", [True, False])
def test_the_end_runs_atexit_and_flushes_files_despite_an_endless_thread(events: Events, is_daemon: bool) -> None:
    run(f"""
file = open("lines", "w")
atexit.register(print, "last words", end="")
threading.Thread(target=lambda: time.sleep(1000), daemon={is_daemon}).start()
def check(request): file.write("line")
""")
    assert Path("lines").read_text() == "line"
    assert printed(events)[-1] == ("info", "last words")


@pytest.mark.parametrize(("mode", "line"), [("wb", b"line"), ("wt", "line")])
def test_the_end_closes_files(events: Events, mode: str, line: bytes | str) -> None:
    run(f"file = gzip.open('lines', {mode!r})\ndef check(request): file.write({line!r})")
    assert gzip.decompress(Path("lines").read_bytes()) == b"line"
    assert printed(events) == []


def test_the_end_closes_files_also_if_the_thread_that_stops_the_loop_is_slow(events: Events) -> None:
    run("""
file = gzip.open("lines", "wb")
def check(request): file.write(b"line")

loop = asyncio.get_event_loop()
def call_and_pause(*arguments):
    type(loop).call_soon_threadsafe(loop, *arguments)
    time.sleep(0.3)
loop.call_soon_threadsafe = call_and_pause
atexit.register(delattr, loop, "call_soon_threadsafe")
""")
    assert gzip.decompress(Path("lines").read_bytes()) == b"line"
    assert printed(events) == []


@pytest.mark.parametrize(
    ("library", "line", "is_daemon"),
    [(gzip, b"line", True), (gzip, "line", True), (bz2, "line", True), (lzma, b"line", True), (lzma, "line", False)],
)
def test_a_compressed_file_is_complete_if_a_thread_remains(events, library, line, is_daemon) -> None:
    run(f"""
from {library.__name__} import open
file = open("lines", {"wt" if isinstance(line, str) else "wb"!r})
def check(request): file.write({line!r})

def idle(): time.sleep(1000)
threading.Thread(target=idle, daemon={is_daemon}).start()
""")
    assert library.decompress(Path("lines").read_bytes()) == b"line"
    assert [level for level, _ in printed(events)] == ([] if is_daemon else ["warning"])


def test_the_gzip_file_of_a_logger_is_complete(events: Events) -> None:
    run("""
logging.basicConfig(stream=gzip.open("lines", "wt"), format="%(message)s")
def check(request): logging.warning("line")
""")
    assert gzip.decompress(Path("lines").read_bytes()) == b"line\n"
    assert printed(events) == []


def test_an_object_can_write_to_its_compressed_file_at_its_end(events: Events) -> None:
    run("""
class Audit:
    def __init__(self): self.file = gzip.open("lines", "wb")
    def __del__(self): self.file.write(b"line")
audit = Audit()
def check(request): pass
""")
    assert gzip.decompress(Path("lines").read_bytes()) == b"line"
    assert printed(events) == []


def test_a_function_in_a_file_named_gzip_ends_without_an_error(events: Events) -> None:
    run("def check(request): pass", file="gzip.py")
    assert printed(events) == []


def test_a_log_handler_can_write_to_its_gzip_file_at_the_end(events: Events) -> None:
    run("""
from logging.handlers import MemoryHandler
log = logging.Logger("audit")
log.addHandler(MemoryHandler(100, target=logging.StreamHandler(gzip.open("lines", "wt"))))
def check(request): log.info("line")
""")
    assert gzip.decompress(Path("lines").read_bytes()) == b"line\n"
    assert printed(events) == []


def test_a_process_that_does_not_exit_is_killed(events: Events, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "EXIT_GRACE", 0.2)
    run("atexit.register(time.sleep, 1000)\ndef check(request): pass")
    assert failures(events) == ["its process did not exit within 0.2 s, and was killed"]


def test_the_output_is_whole_and_has_levels(events: Events) -> None:
    run("""
logging.basicConfig(level=logging.DEBUG, format="%(message)s")
def check(request):
    print("same\\nsame\\nhalf", end="")
    logging.debug("a")
    logging.warning("b\\nc")
    logging.critical("€" * 50000)
""")
    texts = printed(events)
    assert texts[:5] == [("info", "same"), ("info", "same"), ("info", "half"), ("debug", "a"), ("warning", "b\nc")]
    assert "".join(text for level, text in texts if level == "error") == "€" * 50000


def test_a_flood_is_counted_and_hides_no_error(events: Events, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "EVENTS_PER_MINUTE", 10)
    run("def check(request): print('a\\n' * 1000); logging.getLogger('shop').error('b')")
    assert [each for each in printed(events) if each[0] != "warning"] == [("info", "a")] * 10 + [("error", "b")]
    assert sum(each.get("unlogged", 0) for each in events) == 990


def test_a_file_imports_its_package() -> None:
    Path("shop/edge").mkdir(parents=True)
    modules = {"__init__": "", "keys": "KEY = 'k'", "edge/__init__": "from .rules import check"}
    for name, text in (modules | {"edge/gzip": "1 / 0", "edge/beside": ""}).items():
        Path(f"shop/{name}.py").write_text(text)
    code = "import beside, shop.keys\nfrom ..keys import KEY\ndef check(request): return Reply(200, __name__ + KEY)"
    assert run(code, file="shop/edge/rules.py") == b"shop.edge.rulesk"


def test_a_task_can_start_at_the_import_and_is_cancelled_at_the_end(events: Events) -> None:
    code = """
async def refresh():
    try: await asyncio.sleep(1000)
    finally: print("closed")
task = asyncio.create_task(refresh())
async def check(request): assert task.get_loop() is asyncio.get_running_loop()
"""
    assert run(code) is None
    assert printed(events) == [("info", "closed")]


@pytest.mark.parametrize("runner", ["asyncio.run", "asyncio.get_event_loop().run_until_complete"])
def test_the_import_can_run_a_loop_itself(runner: str) -> None:
    assert run(f"text = {runner}(asyncio.sleep(0, 'a'))\nasync def check(request): return Reply(200, text)") == b"a"


def test_the_home_is_that_of_the_user(monkeypatch: pytest.MonkeyPatch) -> None:
    nobody = pwd.getpwnam("nobody")
    monkeypatch.setattr(os, "getresuid", lambda: (nobody.pw_uid, nobody.pw_uid, 0))
    assert run("def check(request): return Reply(200, os.path.expanduser('~'))").decode() == nobody.pw_dir


def test_a_copied_field_keeps_its_bytes() -> None:
    result = run("def check(request): return Decision(values={'a': request.headers['Name'], 'b': 'é'})")
    assert result.values == {"a": "José", "b": "é"}


def test_a_deep_traceback_has_the_line_of_the_user(events: Events) -> None:
    code = "import json\ndef check(request): import copy; copy.deepcopy(json.loads('[' * 700 + ']' * 700))"
    text = run(code).traceback
    assert 'rules.py", line 3' in text
    assert "RecursionError" in text.splitlines()[-1]
    assert len(text) <= 2000
    assert "rules.py:3: RecursionError" in printed(events)[0][1]


def test_an_invalid_result_names_the_function() -> None:
    assert "rules.py:2: TypeError: the function returned False" in run("def check(request): return False").traceback


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_calls_that_share_the_gil_are_not_stuck(events: Events, kind: str) -> None:
    """Together, they need thrice the timeout."""
    run(f"{kind} check(request):\n    for _ in range(20): ctypes.PyDLL(None).usleep(5000)", calls=30, timeout=1)
    assert failures(events) == []
