"""`balancer demo` as a person uses it: it serves requests, prints commands to try, and leaves nothing behind."""

import http.client
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from balancer.cli.local_daemons import LocalDaemons
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.generated_token import generated_token
from tests.support.daemons.printed_commands import shell

END_SECONDS = 20.0

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def _at_a_terminal() -> None:
    """Handle signals as in a command in the foreground of a shell. A command in the background would ignore them."""
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)


class Demo:
    """A running `balancer demo` and what it printed until it was ready."""

    def __init__(self, *options: str) -> None:
        self.folder = tempfile.TemporaryDirectory(prefix="demo-")  # a demo that is killed cannot tidy up
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115  (closed by `end`)
        self.process = subprocess.Popen(
            [sys.executable, "-m", "balancer", "demo", *options],
            env={**os.environ, "TMPDIR": self.folder.name},
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            process_group=0,
            preexec_fn=_at_a_terminal,
        )
        assert self.process.stdout is not None
        lines = []
        for line in self.process.stdout:
            lines.append(line)
            if line.startswith("Ctrl-C ends"):
                break
        self.said = "".join(lines)
        urls = dict(re.findall(r"^(listening|admin) .*?http://(127\.0\.0\.1:\d+)/?$", self.said, re.MULTILINE))
        assert urls.keys() == {"listening", "admin"}, self.said
        self.listener, self.admin = urls["listening"], urls["admin"]

    def errors(self) -> str:
        """The text that the demo has written to standard error so far."""
        self._errors.seek(0)
        return self._errors.read().decode()

    def end(self) -> None:
        """End the demo and all its processes, even if the test has failed."""
        processes = descendants(self.process.pid)
        self.process.kill()
        self.process.communicate()
        wait_until(lambda: not any(map(is_alive, processes)), END_SECONDS)
        self.folder.cleanup()
        self._errors.close()


@contextmanager
def running_demo(*options: str) -> Iterator[Demo]:
    demo = Demo(*options)
    try:
        yield demo
    finally:
        demo.end()


def get(address: str, target: str) -> tuple[int, http.client.HTTPMessage, str]:
    connection = http.client.HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", target)
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()
    finally:
        connection.close()


def descendants(pid: int) -> set[int]:
    """Every living process below `pid`."""
    parents: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:
                continue  # gone meanwhile
            if fields[0] != "Z":
                parents[int(entry.name)] = int(fields[1])
    found = {pid}
    while new := {child for child, parent in parents.items() if parent in found} - found:
        found |= new
    return found - {pid}


def is_alive(pid: int) -> bool:
    try:
        return (Path("/proc") / str(pid) / "stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def lines_until(demo: Demo, beginning: str) -> list[str]:
    """The next lines of the demo, up to the first one that begins with `beginning`."""
    assert demo.process.stdout is not None
    lines = []
    for line in demo.process.stdout:
        lines.append(line)
        if line.startswith(beginning):
            return lines
    pytest.fail(f"no line began with {beginning!r} after {lines}")


@pytest.mark.ci
def test_the_printed_commands_work() -> None:
    with running_demo("--port", "0", "--admin-port", "0") as demo:
        urls = re.findall(r"curl (http://\S+)", demo.said)
        answers = []
        for url in urls:
            address, _, target = url.removeprefix("http://").partition("/")
            answers.append(get(address, f"/{target}"))
        assert [status for status, _, _ in answers] == [200] * len(urls)
        assert "X-Forwarded-For: 127.0.0.1" in answers[1][2]
        assert "balancer_requests_total" in answers[-1][2]
        slow = lines_until(demo, "GET /slow")[-1]
        assert re.fullmatch(r"GET /slow: 200 from (red|green|blue) in 1[0-9]{3} ms\n", slow)
        status = re.search(r"status --admin \S+", demo.said)
        assert status is not None
        result = subprocess.run(
            [sys.executable, "-m", "balancer", *status.group().split()], capture_output=True, text=True, timeout=30
        )
        assert result.returncode == 0, result.stderr
        assert "red" in result.stdout
        assert LocalDaemons({}, os.geteuid(), [demo.folder.name]).choose() == f"http://{demo.admin}", (
            "--admin is optional"
        )
        subprocess.run([sys.executable, "-m", "balancer", "stop", "--admin", demo.admin], check=True, timeout=60)
        assert demo.process.wait(END_SECONDS) == 0


@pytest.mark.ci
@pytest.mark.real_part("curl", "unshare")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give the demo a network of its own")
def test_beyond_loopback_the_admin_address_needs_the_printed_token(tmp_path: Path) -> None:
    with shell(tmp_path / "reader") as reader:
        reader.expect("TMPDIR=$PWD balancer demo --host 0.0.0.0 > said &")
        reader.expect("grep '^Ctrl-C' said")
        reader.expect("curl -s 127.0.0.2:8080", "hello from ...")
        reader.expect("curl -s 127.0.0.2:9901/api/v1/pools", "... token_required ...")
        reader.expect("curl -f 127.0.0.1:9901/readyz")  # the health check of the image
        *_, metrics, status = re.findall(r"^  (\S.*)", (reader.folder / "said").read_text(), re.MULTILINE)
        reader.expect(metrics, "... balancer_requests_total ...")
        reader.expect(status, "... blue ...")
        assert f"http://127.0.0.1:9901/#token={metrics.split()[-1]}\n" in (reader.folder / "said").read_text()


def test_the_link_to_the_dashboard_has_the_token() -> None:
    with running_demo("--port", "0", "--admin-port", "0") as demo:
        token = generated_token(f"http://{demo.admin}")
        assert f"Open the dashboard: http://{demo.admin}/#token={token}" in demo.said


def counts(lines: list[str]) -> list[dict[str, int]]:
    """The rows of the demo's table among `lines`."""
    columns = ("red", "green", "blue", "waiting", "failed")
    return [dict(zip(columns, map(int, line.split()), strict=True)) for line in lines if re.match(r" +\d", line)]


@pytest.mark.ci
@pytest.mark.timeout(180)  # a round takes 32 s
def test_no_request_fails_while_backends_of_the_demo_hang_die_and_return() -> None:
    with running_demo("--port", "0", "--admin-port", "0") as demo:
        assert lines_until(demo, "green hangs")[-2].split() == ["10", "10", "10", "0", "0"], "the backends take turns"
        hang = lines_until(demo, "`balancer")
        assert hang[-1].startswith("`balancer status` shows: green: unhealthy: ")
        assert not any(row["green"] for row in counts(hang))
        assert counts(hang)[0]["waiting"] > 0
        assert counts(lines_until(demo, "red is killed"))[-1]["green"] > 0, "the backend is in use again"
        state = lines_until(demo, "`balancer")[-1]
        assert re.match("`balancer status` shows: red: (ejected|half_open|unhealthy): ", state)
        row = counts(lines_until(demo, "red is started again"))[-1]
        assert (row["red"], row["green"] + row["blue"]) == (0, 30)
        *rows, end = lines_until(demo, "960 requests")
        assert end.startswith("960 requests, 0 failed.")
        assert counts(rows)[-1]["red"] > 0, "the backend is in use again"
        assert f"dashboard: http://{demo.admin}/" in demo.said
        assert lines_until(demo, "green hangs"), "the faults come again"
        assert demo.errors() == "", "a first look should meet no warning, not even as root"


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_every_process_and_leaves_no_file(number: signal.Signals) -> None:
    with running_demo("--port", "0", "--admin-port", "0") as demo:
        processes = descendants(demo.process.pid)
        assert len(processes) >= 3, "backends, supervisor and worker"
        folder = re.search(r"^The configuration is (\S+)/demo\.yaml$", demo.said, re.MULTILINE)
        assert folder is not None
        assert Path(folder[1]).is_dir()
        demo.process.send_signal(number)
        assert demo.process.wait(END_SECONDS) == 0
        assert not [pid for pid in processes if is_alive(pid)]
        assert not Path(folder[1]).exists()


@pytest.mark.ci
def test_no_process_outlives_a_demo_that_was_killed() -> None:
    with running_demo("--port", "0", "--admin-port", "0") as demo:
        lines_until(demo, "green hangs")  # a frozen process must end, too
        processes = descendants(demo.process.pid)
        os.kill(demo.process.pid, signal.SIGKILL)
        assert wait_until(lambda: not any(map(is_alive, processes)), END_SECONDS), "a process outlived the demo"


@pytest.mark.ci
def test_the_demo_uses_and_prints_another_port_if_the_default_is_in_use() -> None:
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            holder.bind(("127.0.0.1", 8080))
            holder.listen()
        except OSError:
            pass  # somebody else holds it: just as taken
        with running_demo("--admin-port", "0") as demo:
            assert "port 8080 is in use, so a free one is chosen (--port sets it)" in demo.said
            assert not demo.listener.endswith(":8080")
            assert get(demo.listener, "/")[0] == 200


def test_the_demo_fails_if_the_port_that_the_user_chose_is_in_use() -> None:
    with socket.create_server(("127.0.0.1", 0)) as holder:
        port = str(holder.getsockname()[1])
        result = subprocess.run(
            [sys.executable, "-m", "balancer", "demo", "--port", port], capture_output=True, text=True, timeout=30
        )
    assert result.returncode == 1
    assert f"port {port} of 127.0.0.1 cannot be bound" in result.stderr
