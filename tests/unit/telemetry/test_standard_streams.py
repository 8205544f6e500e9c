"""Standard error of a process with `standard_streams`: nothing waits for it, and what is lost is counted."""

import json
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from balancer.telemetry.log_writer import PIPE_BYTES
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.stalled_output import KINDS, StalledOutput
from tests.support.running.tiers import others_in_ci

PATIENCE = 60.0
_BEGINNING = """
import logging, os, sys, threading, warnings
from balancer.telemetry import events, logs, standard_streams
standard_streams.install()
logs.configure("info", "json", sys.stderr)
log = logs.get_logger()
def pause():
    os.write(1, b"paused\\n")
    sys.stdin.readline()
"""


@contextmanager
def paused(script: str, errors: int) -> Iterator[subprocess.Popen[bytes]]:
    """Run `script` up to its call of `pause`. It continues when the test closes its standard input."""
    command = [sys.executable, "-c", _BEGINNING + script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors) as process:
        try:
            assert process.stdout.readline() == b"paused\n"
            yield process
        finally:
            process.kill()


@pytest.mark.ci
@pytest.mark.parametrize("kind", others_in_ci(KINDS))
def test_all_kinds_of_output_wait_in_memory_and_arrive_in_order(kind: str) -> None:
    script = """
print("a", "print", flush=True)
warnings.warn("a warning")
logging.getLogger("asyncio").error("a library")
thread = threading.Thread(target=lambda: 1 / 0)
thread.start()
thread.join()
pause()
sys.stderr.write("no line end")
raise KeyError("last words")
"""
    wanted = ["a print", "a warning", "a library", "ZeroDivisionError", "KeyError", "'last words'"]  # maybe in colour
    with StalledOutput(kind) as output, paused(script, output.writing) as process:
        assert wait_until(lambda: any("ZeroDivisionError" in line for line in output.read()), PATIENCE)
        process.stdin.close()
        assert process.wait(PATIENCE) == 1
        assert wait_until(lambda: "last words" in output.read()[-1], PATIENCE)
        text = "\n".join(output.read())
    places = [text.index(each) for each in wanted]
    assert places == sorted(places)
    assert "no line end" in text


@pytest.mark.ci
def test_lines_beyond_the_limit_are_dropped_and_one_event_has_their_number() -> None:
    script = """
for number in range(5000):
    print(number, "x" * 1000)
pause()
os.write(1, repr(standard_streams.take_losses()).encode())
"""
    with StalledOutput() as output, paused(script, output.writing) as process:
        assert wait_until(lambda: output.events("event_log.write_recovered"), PATIENCE)
        *kept, last = output.read()
        lost = json.loads(last)["lost"]
        assert 0 < lost < 1000
        assert kept == [f"{number} {'x' * 1000}" for number in range(5000 - lost)]
        process.stdin.close()
        assert process.stdout.read().decode() == repr({"queue_full": lost})


@pytest.mark.ci
def test_a_long_event_is_shortened_to_one_write_of_a_pipe() -> None:
    script = """
log.error(events.RELOAD_REFUSED, generation=7, problems=[f"{number} {'ü' * 300}" for number in range(20)])
log.error(events.RELOAD_REFUSED, generation=7, problems=["x" * 9000, "y"])
try:
    raise ValueError('"' * 20_000 + " the end")
except ValueError:
    log.exception(events.DAEMON_CRASHED)
pause()
"""
    with StalledOutput() as output, paused(script, output.writing):
        assert wait_until(lambda: len(output.read()) == 3, PATIENCE)
        lines = output.read()
    assert all(PIPE_BYTES // 2 < len(line.encode()) < PIPE_BYTES and "[...]" in line for line in lines)
    many, one, crash = map(json.loads, lines)
    assert (many["generation"], many["problems"][0]) == (7, f"0 {'ü' * 300}")
    assert one["problems"][0].startswith("xxx")
    assert crash["exception"].startswith("Traceback")
    assert crash["exception"].endswith("the end")


@pytest.mark.ci
def test_after_a_full_disk_the_next_event_begins_on_a_new_line(tmp_path: Path) -> None:
    script = f"""
import resource
resource.setrlimit(resource.RLIMIT_FSIZE, (10, {resource.getrlimit(resource.RLIMIT_FSIZE)[1]}))
log.info(events.WORKER_READY)
standard_streams.flush(60)
resource.setrlimit(resource.RLIMIT_FSIZE, {resource.getrlimit(resource.RLIMIT_FSIZE)})
log.info(events.WORKER_STARTED)
pause()
"""
    path = tmp_path / "errors"
    with path.open("wb") as file, paused(script, file.fileno()):
        assert wait_until(lambda: path.read_bytes().count(b"\n") == 3, PATIENCE)
    torn, started, recovered = path.read_bytes().splitlines()
    assert len(torn) == 10
    assert json.loads(started)["event"] == "worker.started"
    assert json.loads(recovered)["lost"] == 1


@pytest.mark.ci
def test_a_process_with_closed_standard_streams_runs() -> None:
    script = _BEGINNING + "print('lost')\nlog.info(events.WORKER_READY)"
    done = subprocess.run(["sh", "-c", 'exec "$@" >&- 2>&-', "-", sys.executable, "-c", script], check=False)
    assert done.returncode == os.EX_OK
