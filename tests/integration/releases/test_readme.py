"""The README and the tutorials work as printed."""

import http.client
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from balancer.config.load import load
from tests.support.daemons.printed_commands import shell
from tests.support.network.certificates import authority, issued

SERVE_SECONDS = 60.0  # from the end of installing to the first answer
END_SECONDS = 30.0


@pytest.fixture
def open_directory() -> Iterator[Path]:
    """A directory that the README's `user` can enter. Only root can enter `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def command_lines(project: Path) -> tuple[str, str]:
    """The first two shell blocks of the README: the command for the demo, and the one for the tests."""
    blocks = re.findall(r"^```sh\n(.*?)^```", (project / "README.md").read_text(encoding="utf-8"), re.S | re.M)
    assert [len(block.splitlines()) for block in blocks[:2]] == [1, 1]
    return blocks[0].strip(), blocks[1].strip()


def example(project: Path) -> str:
    """The YAML block of the README that chooses a strategy."""
    blocks = re.findall(r"^```yaml\n(.*?)^```", (project / "README.md").read_text(encoding="utf-8"), re.S | re.M)
    return str(next(block for block in blocks if "strategy:" in block))


def get(address: str, target: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", target)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


@contextmanager
def running(arguments: list[str] | str, folder: Path, **environment: str) -> Iterator[subprocess.Popen[str]]:
    """Run a program in its own process group. At the end, it gets a signal to stop, and is killed if it does not."""
    process = subprocess.Popen(
        arguments,
        shell=isinstance(arguments, str),
        cwd=folder,
        env={**os.environ, **environment},
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
            try:
                process.wait(END_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


def address_after(process: subprocess.Popen[str], word: str) -> str:
    """The address (host:port) in the first line of output that begins with `word`."""
    assert process.stdout is not None
    for line in process.stdout:
        if line.startswith(word):
            return line.split()[-1].removeprefix("http://").rstrip("/")
    pytest.fail(f"no line began with {word!r}; exit code {process.wait()}")


@pytest.mark.ci
@pytest.mark.real_part("curl", "unshare")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a page a network of its own")
@pytest.mark.parametrize("page", ["first-site.md", "first-cluster.md"])
def test_the_tutorial_works_as_printed(project: Path, tmp_path: Path, page: str) -> None:
    with shell(tmp_path / "reader") as reader:
        assert reader.follow(project / "docs/tutorial" / page) > 10


@pytest.mark.ci
@pytest.mark.real_part("curl", "unshare", "nginx")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a page a network of its own")
def test_the_readme_works_with_plain_servers_for_a_reader_who_never_waits(project: Path, tmp_path: Path) -> None:
    with shell(tmp_path / "reader") as reader:
        assert reader.follow(project / "README.md", patience=0) > 10
    first, second = ((reader.folder / f"{port}.log").read_text() for port in (9001, 9002))
    assert re.findall(r'"status": ?(\d+)', (reader.folder / "balancer.log").read_text()) == ["200"] * 9
    assert (first.count('"GET /?'), second.count('"GET /?')) == (4, 4)


@pytest.mark.real_part("curl", "unshare")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a page a network of its own")
def test_the_real_site_of_the_readme_serves(project: Path, open_directory: Path) -> None:
    pair = issued("shop.example")
    curl = f"curl -sL --cacert {authority().cert_path} --connect-to ::127.0.0.1: http://shop.example"
    with shell(open_directory / "reader") as reader:
        account = "balancer:x:64999:64999::/nonexistent:/usr/sbin/nologin"  # as by `useradd`, but only in this shell
        reader.expect(f"(cat /etc/passwd; echo {account}) > passwd && mount --bind passwd /etc/passwd", "")
        reader.expect(f"export STATE_DIRECTORY={open_directory}/state", "")
        (reader.folder / "site.yaml").write_text(example(project))
        reader.expect(f"cp {pair.cert_path} site.pem && cp {pair.key_path} site.key", "")
        reader.expect("mkdir public && echo welcome > public/index.html", "")
        for port in (9001, 9002, 9003):
            reader.expect(f"mkdir {port} && echo {port} | tee {port}/healthz > {port}/name", "")
            reader.expect(f"python3 -m http.server -b 127.0.0.1 -d {port} {port} &> /dev/null & pid{port}=$!", "")
        reader.expect("balancer run site.yaml > balancer.log 2>&1 &", "")
        reader.expect(f"{curl}/", "welcome\n")
        reader.expect("curl -s http://127.0.0.1:9910/metrics | grep -c '^balancer_backend_up.* 1'", "3\n")
        reader.expect(f"{curl}/api/name?[1-4] | sort | xargs", "9001 9001 9001 9002\n")
        reader.expect("kill $pid9001 $pid9002", "")
        reader.expect(f"{curl}/api/name", "9003\n")


@pytest.mark.parametrize("strategy", ["round_robin", "least_connections", "random", "weighted"])
def test_the_example_of_the_readme_offers_the_four_strategies(project: Path, strategy: str) -> None:
    assert strategy in example(project)
    text = example(project).replace("weighted", strategy)
    if strategy in ("round_robin", "random"):
        text = text.replace("weight: 3", "weight: 1")
    loaded = load(text.encode(), "README.md", {})
    assert [pool.strategy for pool in loaded.config.pools] == [strategy]


@pytest.fixture
def clone(project: Path, tmp_path: Path) -> Path:
    """A copy of the present files that git tracks, without a virtual environment."""
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=project, capture_output=True, text=True, check=True)
    for name in filter(None, listed.stdout.split("\0")):
        target = tmp_path / "clone" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        if (project / name).exists():
            shutil.copy2(project / name, target)
    return tmp_path / "clone"


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_command_for_the_demo_works_as_printed(project: Path, clone: Path) -> None:
    install, _, demo = command_lines(project)[0].rpartition(" && ")
    subprocess.run(install, shell=True, cwd=clone, check=True)
    started = time.monotonic()
    with running(f"exec {demo}", clone) as process:
        address = address_after(process, "listening ")
        status, body = get(address, "/")
        assert (status, body[:11]) == (200, "hello from ")
        assert time.monotonic() - started < SERVE_SECONDS


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_the_command_for_the_tests_works_as_printed(project: Path, clone: Path) -> None:
    result = subprocess.run(command_lines(project)[1], shell=True, cwd=clone, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout[-4000:]
    assert re.search(r"^\d+ passed", result.stdout.splitlines()[-1])
