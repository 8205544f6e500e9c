"""`balancer cluster locks` shows who holds and who waits, and its advice frees a lock for the next waiter."""

import json
import os
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from balancer.cli.cluster import lock_queues
from balancer.cli.main import main
from balancer.client import blocking
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as executor:
        yield executor


@pytest.fixture
def client(url: str, threads: ThreadPoolExecutor) -> Iterator[blocking.Coordination]:
    """It closes before `threads`, which ends their waits."""
    with blocking.Coordination(url, timeout=PATIENCE) as client:
        client.delete_prefix("")
        yield client


def run(*words: str) -> str:
    result = CliRunner().invoke(main, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def locks(url: str, *words: str) -> str:
    return run("cluster", "--endpoints", url, "locks", *words)


def wait_for_keys(client: blocking.Coordination, prefix: str, count: int) -> None:
    assert wait_until(lambda: client.get_prefix(prefix).count == count, PATIENCE)


def test_the_printed_command_frees_a_lock_for_its_waiters(
    url: str, client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    name = "-the job's"
    assert locks(url) == "no locks or elections\n"
    stuck = client.lock(name).acquire()
    first = threads.submit(client.lock(name).acquire)
    wait_for_keys(client, name, 2)
    second = threads.submit(client.lock(name).acquire)
    wait_for_keys(client, name, 3)
    _, row, *_, command = locks(url).splitlines()
    assert f"process {os.getpid()} on " in row
    assert shlex.split(row.partition(" on ")[2])[1:] == [str(stuck.token), "2", stuck.key.decode()]
    run(*shlex.split(command)[1:])
    first.result(PATIENCE).release()
    assert second.result(PATIENCE).held
    assert stuck.lost.wait(PATIENCE)
    second.result().release()


def test_all_kinds_of_queues_are_listed_and_no_other_keys(
    url: str, client: blocking.Coordination, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock_queues, "_KEYS_PER_PAGE", 3)
    monkeypatch.setattr(lock_queues, "_READS_PER_TRANSACTION", 2)
    with ExitStack() as stack:
        client.put("users/12", "a", lease=stack.enter_context(client.lease(60)))
        client.put("nightly/done", "yes")
        stack.enter_context(client.election("leader\x1b", value="node-1"))
        for _ in range(2):
            stack.enter_context(client.semaphore("images", 2))
            stack.enter_context(client.lock("catalog", shared=True))
        for lock in (client.semaphore("images", 2), client.lock("catalog"), client.lock("nightly")):
            threads.submit(lock(lambda: None))
        wait_for_keys(client, "", 10)
        found = [json.loads(line) for line in locks(url, "--json").splitlines()]
        table = locks(url)
        assert "catalog" not in locks(url, "images")
    counts = {each["name"]: (len(each["holders"]), len(each["waiters"])) for each in found}
    assert counts == {"catalog": (2, 1), "images": (2, 1), "leader\x1b": (1, 0), "nightly": (1, 1)}
    assert all(text in table for text in ("leader?", "node-1", "another key below this name", "kv del KEY"))
    assert "\x1b" not in table


@pytest.mark.parametrize("url", ["etcd"], indirect=True)  # it needs no credential for these keys
def test_the_advice_spares_the_balancers_own_locks(url: str, client: blocking.Coordination) -> None:
    with client.election("/balancer/duties/compaction"):
        assert "/balancer/duties/compaction" in locks(url)
        assert "kv del" not in locks(url)
        with client.lock("deploy") as grant:
            assert locks(url).endswith(f"kv del {grant.key.decode()}\n")
