"""The loader process finds the same problems as `balancer check`. If it fails, the configuration is refused."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import uvloop

import balancer
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig
from tests.support.daemons.daemon import children_of, is_alive, wait_until

PROJECT = Path(balancer.__file__).parent.parent
GOOD = "listeners: {web: {bind: '127.0.0.1:0'}}\nroutes: [{name: all, respond: {body: hi}}]\npools: {}\n"


def run[T](work: Callable[[], Awaitable[T]]) -> T:
    async def all_of_it() -> T:
        return await work()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(all_of_it())


def write(folder: Path, text: str) -> str:
    path = folder / "balancer.yaml"
    path.write_text(text)
    return str(path)


def loader_pids() -> list[int]:
    return [
        pid
        for pid in children_of(os.getpid())
        if b"balancer.daemon.load_config" in Path(f"/proc/{pid}/cmdline").read_bytes()
    ]


@pytest.mark.ci
def test_one_process_reads_several_configurations_and_then_ends(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD)

    async def work() -> None:
        loader = Loader(path)
        first = await loader.load()
        assert isinstance(first, GoodConfig)
        assert [listener.name for listener in first.config.listeners] == ["web"]
        [pid] = loader_pids()
        write(tmp_path, GOOD.replace("web", "other"))
        second = await loader.load()
        assert isinstance(second, GoodConfig)
        assert [listener.name for listener in second.config.listeners] == ["other"]
        assert loader_pids() == [pid]
        loader.close()
        assert await asyncio.to_thread(wait_until, lambda: not is_alive(pid), 10.0)

    run(work)


@pytest.mark.ci
def test_an_idle_loader_process_ends_by_itself(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD)

    async def work() -> None:
        loader = Loader(path, idle=0.05)
        assert isinstance(await loader.load(), GoodConfig)
        [pid] = loader_pids()
        assert await asyncio.to_thread(wait_until, lambda: not is_alive(pid), 10.0)
        assert isinstance(await loader.load(), GoodConfig), "and comes again"
        loader.close()

    run(work)


@pytest.mark.ci
def test_every_problem_of_the_file_is_reported_with_its_place(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD.replace("bind", "bond") + "workers: many\n")

    async def work() -> None:
        loader = Loader(path)
        answer = await loader.load()
        assert isinstance(answer, BadConfig)
        assert len(answer.problems) >= 2
        assert all(problem.startswith(f"{path}:") for problem in answer.problems)
        os.unlink(path)
        answer = await loader.load()
        assert answer == BadConfig((f"{path}: no such file; give the path of a configuration file",))
        loader.close()

    run(work)


@pytest.mark.ci
def test_the_errors_of_a_refused_file_come_before_its_warnings(tmp_path: Path) -> None:
    warnings = "".join(f"  unused{number}: {{backends: ['127.0.0.1:1']}}\n" for number in range(9))
    text = GOOD.replace("pools: {}\n", f"pools:\n{warnings}") + "workers: 999\n"
    path = write(tmp_path, text)

    async def work() -> None:
        loader = Loader(path)
        answer = await loader.load()
        loader.close()
        assert isinstance(answer, BadConfig)
        assert "`999` is out of range" in answer.problems[0]
        assert [": warning: " in problem for problem in answer.problems] == [False] + [True] * 9

    run(work)


@pytest.mark.ci
def test_a_process_that_died_idle_is_replaced(tmp_path: Path) -> None:
    path = write(tmp_path, GOOD)

    async def work() -> None:
        loader = Loader(path)
        assert isinstance(await loader.load(), GoodConfig)
        [pid] = loader_pids()
        os.kill(pid, signal.SIGKILL)
        assert isinstance(await loader.load(), GoodConfig)
        assert loader_pids() != [pid]
        loader.close()

    run(work)


def other_command(loader: Loader, script: str) -> Loader:
    def spawn(channel: int, errors: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-c", script], stdin=channel, stdout=channel, stderr=errors)

    vars(loader)["_spawn"] = spawn
    return loader


@pytest.mark.ci
def test_the_death_of_the_loader_refuses_the_configuration_with_the_reason(tmp_path: Path) -> None:
    async def work() -> None:
        loader = other_command(Loader(""), "import os; input(); os.kill(os.getpid(), 9)")
        assert await loader.load() == BadConfig(("the process that reads the configuration ended with signal SIGKILL",))
        loader = other_command(Loader(""), "input(); raise ValueError('out of order')")
        assert await loader.load() == BadConfig(
            ("the process that reads the configuration ended with exit code 1: ValueError: out of order",)
        )

    run(work)


@pytest.mark.ci
def test_a_slow_loader_is_not_killed_while_it_works() -> None:
    """On a busy machine, a process gets only a small share of a core. This one works for twice the deadline."""
    script = "import time\nfor _ in range(40):\n    sum(range(100_000))\n    time.sleep(0.05)\nraise SystemExit('done')"
    answer = run(lambda: other_command(Loader("", deadline=1.0), script).load())
    assert isinstance(answer, BadConfig)
    assert answer.problems[0].endswith(": done")


@pytest.mark.ci
def test_a_loader_in_an_endless_loop_is_killed() -> None:
    answer = run(lambda: other_command(Loader("", deadline=0.2), "while True: pass").load())
    assert answer == BadConfig(("the configuration could not be read within 0.2 s",))


@pytest.mark.ci
def test_a_silent_loader_is_killed_and_the_configuration_refused(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"

    async def work() -> None:
        script = f"import os, time; open({str(pid_file)!r}, 'w').write(str(os.getpid())); time.sleep(600)"
        loader = other_command(Loader("", deadline=3.0), script)
        assert await loader.load() == BadConfig(("the configuration could not be read within 3 s",))
        assert not is_alive(int(pid_file.read_text()))

    run(work)


@pytest.mark.ci
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
def test_a_loader_of_root_imports_nothing_from_the_current_folder(tmp_path: Path) -> None:
    """The current folder may belong to the daemon's user, who could then run code as root. An empty entry in PYTHONPATH
    means the current folder.
    """
    write(tmp_path, GOOD)
    (tmp_path / "here").mkdir()
    script = (
        "import asyncio\nfrom balancer.daemon.loading.loader import Loader\n"
        "from balancer.daemon.privileges.privileges import *\n"
        "for name in ('yaml.py', 'sitecustomize.py'): open(name, 'w').write('raise SystemExit(\"run by root\")')\n"
        "become(find_account('nobody', None))\nprint(asyncio.run(Loader('../balancer.yaml').load()))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
        cwd=tmp_path / "here",
        env={**os.environ, "PYTHONPATH": f"{PROJECT}:"},
    )
    assert done.stdout.startswith("GoodConfig("), done.stdout
