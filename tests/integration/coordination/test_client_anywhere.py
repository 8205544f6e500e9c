"""One client in several event loops, threads and forked processes."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from balancer.client import Coordination, blocking
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE


def test_a_client_works_in_many_loops_and_keeps_none(url: str) -> None:
    client = Coordination(url, timeout=PATIENCE)
    loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()
    connections = []

    async def write() -> int:
        loops.add(asyncio.get_running_loop())
        async with client.lock("loops"):
            answer = await client.put("k", "v")
        connections.extend(client._endpoints.current._pool.get().idle)
        return answer.header.revision

    with ThreadPoolExecutor(4) as threads:
        assert len(set(threads.map(lambda _: asyncio.run(write()), range(12)))) == 12
    assert not any(connection.usable for connection in connections)
    connections.clear()
    gc.collect()
    assert not loops


def test_the_end_of_a_loop_leaves_no_key_in_a_queue(url: str) -> None:
    client = Coordination(url)

    async def wait_and_end() -> None:
        lock = client.lock("end", ttl=600)
        waiting = asyncio.create_task(lock.acquire())
        while lock.ahead is None and not waiting.done():
            await asyncio.sleep(0.005)
        waiting.cancel()

    with blocking.Coordination(url) as holder, holder.lock("end"):
        asyncio.run(wait_and_end())
        assert wait_until(lambda: holder.get_prefix("end/").count == 1, PATIENCE)


def test_a_lookup_does_not_wait_for_the_executor(url: str) -> None:
    async def scenario() -> None:
        loop, finished = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, finished.wait)
        try:
            async with Coordination(url.replace("http://127.0.0.1", "localhost")) as client:
                assert await client.get("missing") is None
        finally:
            finished.set()

    asyncio.run(scenario())


def test_forked_children_share_nothing_with_their_parent(url: str) -> None:
    program = [sys.executable, "-W", "ignore::DeprecationWarning", Path(__file__).with_name("forking_program.py"), url]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_program_that_ends_gives_up_all_that_it_holds(url: str) -> None:
    program = [sys.executable, "-W", "ignore::DeprecationWarning", Path(__file__).with_name("ending_program.py"), url]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout, done.stderr) == (0, "the program ends\n", "")
    with blocking.Coordination(url) as client:
        assert client.get_prefix("ending/").kvs == ()


def test_a_program_keeps_its_lock_until_its_children_have_ended(url: str) -> None:
    program = [sys.executable, "-W", "ignore::DeprecationWarning", Path(__file__).with_name("parent_program.py"), url]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")
    with blocking.Coordination(url) as client:
        assert client.get_prefix("parent/").kvs == ()
