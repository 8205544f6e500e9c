"""`balancer cluster ...` with a real etcd: the output, the exit status, and the commands that run under a lock."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination, blocking
from balancer.cluster.store.responses import KeyValue
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_fake import CUT, SILENCE, FakeGateway, ok, refused
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.pausing import pause
from tests.support.network.cables import Cable

pytestmark = pytest.mark.real_part("etcd")

PATIENCE = 60.0


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    # With a real address, a command whose connection is cut could learn it and connect directly.
    with Etcd(tmp_path_factory.mktemp("etcd"), advertised="http://127.0.0.1:1") as running:
        yield running


@pytest.fixture(autouse=True)
def empty(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with Coordination(etcd.urls) as client:
            await client.delete_prefix("")

    asyncio.run(scenario())


def keys(etcd: Etcd, prefix: str = "") -> tuple[KeyValue, ...]:
    async def scenario() -> tuple[KeyValue, ...]:
        async with Coordination(etcd.urls) as client:
            return (await client.get_prefix(prefix)).kvs

    return asyncio.run(scenario())


def delete(etcd: Etcd, prefix: str) -> None:
    async def scenario() -> None:
        async with Coordination(etcd.urls) as client:
            await client.delete_prefix(prefix)

    asyncio.run(scenario())


def revoke(etcd: Etcd, lease: int) -> None:
    """Revoke a lease. This has the same effect as the end of its TTL."""
    body = json.dumps({"ID": str(lease)}).encode()
    with urllib.request.urlopen(f"{etcd.urls[0]}/v3/lease/revoke", body, timeout=PATIENCE) as answer:
        answer.read()


def run(etcd: Etcd, *words: str, stdin: bytes = b"", environ: dict[str, str] | None = None) -> Result:
    """Run `balancer cluster ...` in this process."""
    return CliRunner().invoke(
        main, ["cluster", *words], input=stdin, env={"BALANCER_ENDPOINTS": ",".join(etcd.urls)} | (environ or {})
    )


@contextmanager
def started(etcd: Etcd, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command in a separate process, which is killed at the end."""
    process = subprocess.Popen(
        [sys.executable, "-m", "balancer", "cluster", *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env={**os.environ, "BALANCER_ENDPOINTS": ",".join(etcd.urls)},
        start_new_session=True,  # without the terminal that pytest may have
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.kill()
        process.communicate()


def line(process: subprocess.Popen[bytes]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().decode().strip()


def error_line(process: subprocess.Popen[bytes]) -> str:
    assert process.stderr is not None
    return process.stderr.readline().decode().strip()


def ended(process: subprocess.Popen[bytes]) -> tuple[int, str, str]:
    """Wait for the end of a process. Returns its exit status, the rest of its output, and its errors."""
    out, err = process.communicate(timeout=PATIENCE)
    return process.returncode, out.decode(), err.decode()


def alive(pid: int) -> bool:
    """Whether the process runs. A zombie does not count, because perhaps no parent process removes it."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


# ---- kv


def test_a_value_is_printed_as_it_is(etcd: Etcd) -> None:
    assert run(etcd, "kv", "put", "a", "1").stdout.startswith("revision ")
    assert run(etcd, "kv", "get", "a").stdout_bytes == b"1\n"
    assert run(etcd, "kv", "put", "b", stdin=b"\x00\xff\n").exit_code == 0
    assert run(etcd, "kv", "get", "b").stdout_bytes == b"\x00\xff\n\n"
    assert run(etcd, "kv", "get", "--prefix", "").stdout_bytes == b"a\t1\nb\t\x00\xff\n\n"
    assert run(etcd, "kv", "get", "--prefix", "--keys-only", "").stdout_bytes == b"a\nb\n"
    assert run(etcd, "kv", "del", "a").stdout == "deleted 1\n"
    assert run(etcd, "kv", "del", "--prefix", "").stdout == "deleted 1\n"
    assert run(etcd, "kv", "del", "a").stdout == "deleted 0\n"


def test_json_output_has_one_object_per_line_and_uses_base64_for_binary_data(etcd: Etcd) -> None:
    revision = int(run(etcd, "kv", "put", "a", "ä").stdout.split()[1])
    run(etcd, "kv", "put", "b", stdin=b"\xff")
    first, second = map(json.loads, run(etcd, "kv", "get", "--json", "--prefix", "").stdout.splitlines())
    assert first == {
        "key": "a",
        "value": "ä",
        "create_revision": revision,
        "mod_revision": revision,
        "version": 1,
        "lease": 0,
    }
    assert second["value_base64"] == "/w=="


def test_keys_on_the_command_line_may_have_any_bytes(etcd: Etcd) -> None:
    name = os.fsdecode(b"caf\xe9")
    assert run(etcd, "kv", "put", name, "1").exit_code == 0
    assert keys(etcd)[0].key == b"caf\xe9"
    assert run(etcd, "kv", "get", name).stdout == "1\n"
    assert run(etcd, "kv", "get", "--prefix", name).stdout_bytes == b"caf\xe9\t1\n"
    assert run(etcd, "kv", "del", name).stdout == "deleted 1\n"
    for command in ("lock", "elect"):
        assert run(etcd, command, name, "--", "true").exit_code == 0


def test_an_old_revision_can_be_read(etcd: Etcd) -> None:
    revision = run(etcd, "kv", "put", "a", "1").stdout.split()[1]
    run(etcd, "kv", "put", "a", "2")
    assert run(etcd, "kv", "get", "a", "--revision", revision).stdout == "1\n"


@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (["kv", "get", "a"], 1, "there is no key 'a'"),
        (["kv", "put", "a", "1", "--lease", "0x1"], 1, "requested lease not found"),
        (["kv", "put", "a", "1", "--lease", "one"], 2, "write it in decimal, or as 0x1f"),
        (["kv", "put", "a", "1", "--guarded"], 2, "use `balancer cluster lock NAME -- CMD`"),
        (["kv", "get", "a", "--revision", "999999"], 1, "future revision"),
        (["kv", "get", "a", "--endpoints", "127.0.0.1:x"], 2, "http://HOST:PORT"),
        (["members", "remove", "n7"], 1, "there is no member 'n7'; there are: n1 ("),
        (["members", "promote", "n1"], 1, "already has a vote"),
        (["register", "/api/", "127.0.0.1:1"], 2, "the backend's name is missing"),
        (["register", "/api/a", "unix:/a"], 2, "write host:port"),
        (["register", "/api/a", "127.0.0.1:1", "--", "no-such-program"], 127, "does not exist"),
        (["lock", "l", "--once", "inf", "--", "true"], 2, "inf is not a number of seconds"),
        (["lock", "l"], 2, "Missing argument '-- CMD...'"),
        (["lock", "", "--", "true"], 2, "'NAME': the name is empty"),
        (["elect", "", "--", "true"], 2, "'NAME': the name is empty"),
        (["lock", "l", "--grace", "9", "--", "true"], 2, "use a --ttl of at least 23 s"),
        (["lock", "l", "--", "no-such-program"], 127, "no-such-program does not exist"),
        (["lock", "l", "--", "/etc/passwd"], 126, "/etc/passwd cannot be run"),
    ],
)
def test_the_error_for_a_wrong_command_shows_the_correct_form(
    etcd: Etcd, words: list[str], code: int, error: str
) -> None:
    result = run(etcd, *words)
    assert (result.exit_code, result.stdout) == (code, "")
    assert error in result.stderr
    assert keys(etcd) == ()


def test_the_endpoints_option_of_the_innermost_subcommand_wins(etcd: Etcd) -> None:
    url = etcd.urls[0]
    nowhere = {"BALANCER_ENDPOINTS": "http://127.0.0.1:1"}
    for words in (
        ["--endpoints", url, "members"],
        ["members", "--endpoints", url],
        ["--endpoints", "x:y", "members", "--endpoints", url],
    ):
        result = run(etcd, *words, environ=nowhere)
        assert result.exit_code == 0, result.stderr
        assert "n1" in result.stdout
    assert run(etcd, "status", "--endpoints", url.removeprefix("http://"), environ=nowhere).exit_code == 0


def test_watch_prints_changes_until_it_is_interrupted(etcd: Etcd) -> None:
    revision = int(run(etcd, "kv", "put", "w/1", "a").stdout.split()[1])
    with started(etcd, "kv", "watch", "w/", "--prefix", "--from", str(revision)) as watching:
        assert line(watching) == "PUT\tw/1\ta"
        run(etcd, "kv", "put", "w/2", "b")
        run(etcd, "kv", "del", "w/1")
        assert [line(watching), line(watching)] == ["PUT\tw/2\tb", "DELETE\tw/1"]
        watching.send_signal(signal.SIGINT)
        assert ended(watching) == (0, "", "")
    with started(etcd, "kv", "watch", "w/2", "--json", "--from", str(revision)) as watching:
        found = json.loads(line(watching))
        assert (found["event"], found["key"], found["value"]) == ("PUT", "w/2", "b")


# ---- answers of the cluster, and missing answers


@pytest.mark.ci
def test_a_lost_response_and_a_missing_leader_have_their_own_exit_status(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            url = gateway.url
            gateway.on("/v3/kv/put", CUT)
            result = await asyncio.to_thread(run, etcd, "kv", "put", "a", "1", "--endpoints", url)
            assert result.exit_code == 3
            assert "Check whether the change was made before you repeat it" in result.stderr
            for words in (["members", "add", "http://a:1"], ["members", "transfer", "n2"]):
                gateway.on("/v3/cluster/member/list", ok(members=[{"ID": "2", "name": "n2"}]))
                result = await asyncio.to_thread(run, etcd, *words, "--endpoints", url)
                assert result.exit_code == 1
                assert "the server does not support this call" in result.stderr
            gateway.on("/v3/maintenance/status", ok(header={"member_id": "2"}, version="3.5.0"))
            gateway.on("/v3/kv/range", refused(400, 3, "etcdserver: mvcc: database space exceeded"))
            result = await asyncio.to_thread(run, etcd, "status", "--endpoints", url)
            assert result.exit_code == 1
            assert "no leader" in result.stdout
            assert "the cluster cannot write now" in result.stdout
            gateway.on("/v3/kv/range", ok())
            full = "memberID:2 alarm:NOSPACE "
            gateway.on("/v3/maintenance/status", ok(header={"member_id": "2"}, leader="2", errors=[full]))
            result = await asyncio.to_thread(run, etcd, "status", "--endpoints", url)
            assert result.exit_code == 1
            assert f"the cluster cannot write now: {full}" in result.stdout

    asyncio.run(scenario())


@pytest.mark.ci
def test_a_cluster_without_a_leader_is_not_reported_as_a_wrong_address(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            gateway.on("/v3/kv/range", SILENCE)
            gateway.on("/v3/lease/grant", SILENCE)
            gateway.on("/v3/maintenance/status", ok(header={"member_id": "2"}, version="3.5.0"))
            for words, status in ((["kv", "get", "a"], 2), (["lock", "l", "--timeout", "1", "--", "true"], 125)):
                with started(etcd, "--endpoints", gateway.url, *words) as asking:
                    code, _, err = await asyncio.to_thread(ended, asking)
                assert code == status
                assert f"Error: the cluster has no leader now: {gateway.url} answers" in err
                assert "Set the address of the cluster" not in err

    asyncio.run(scenario())


def test_status_shows_a_row_for_each_given_member(etcd: Etcd) -> None:
    result = run(etcd, "status")
    assert result.exit_code == 0, result.stderr
    row = result.stdout.splitlines()[1].split()
    assert (row[0], row[2:4]) == (etcd.urls[0], ["3.4.23" if row[2] == "3.4.23" else row[2], "leader"])
    assert result.stdout.splitlines()[-1] == "the cluster can read and write"
    (warning,) = [line for line in result.stdout.splitlines() if "two clients hold one lock" in line]
    assert warning.startswith(f"{etcd.urls[0]}: etcd 3.4.")
    both = run(etcd, "status", "--json", "--endpoints", f"{etcd.urls[0]},http://127.0.0.1:1")
    assert both.exit_code == 1
    first, second = map(json.loads, both.stdout.splitlines())
    assert first["role"] == "leader"
    assert "Connection refused" in second["error"]
    assert run(etcd, "status", "--endpoints", "http://127.0.0.1:1").exit_code == 2


def test_a_learner_that_is_not_running_can_be_added_and_removed_but_not_promoted(etcd: Etcd) -> None:
    added = run(etcd, "members", "add", "http://127.0.0.1:1")
    assert added.exit_code == 0, added.stderr
    number = added.stdout.split()[1]
    assert f"balancer cluster members promote {number}" in added.stdout
    listed = [json.loads(one) for one in run(etcd, "members", "--json").stdout.splitlines()]
    assert {one["role"] for one in listed} == {"voter", "learner"}
    promoted = run(etcd, "members", "promote", number, "--timeout", "1")
    assert promoted.exit_code == 1
    assert "waiting up to 1 s" in promoted.stderr
    assert "is still a learner" in promoted.stderr
    assert run(etcd, "members", "transfer", number).exit_code == 1
    assert run(etcd, "members", "transfer", "n1").exit_code == 0
    removed = run(etcd, "members", "remove", number)
    assert (removed.exit_code, removed.stdout) == (0, f"member {number} was removed; 1 left\n")


# ---- lock and elect


def test_a_locked_command_gets_its_token_and_returns_its_exit_status(etcd: Etcd) -> None:
    script = 'echo "$BALANCER_FENCING_TOKEN $BALANCER_LOCK_KEY"; cat; exit 7'
    with started(etcd, "lock", "l", "--", "sh", "-c", script) as holding:
        token, key = line(holding).split()
        (found,) = keys(etcd, "l/")
        assert (int(token), key) == (found.create_revision, found.key.decode())
        out, err = holding.communicate(b"its input", timeout=PATIENCE)
        assert (holding.returncode, out, err) == (7, b"its input", b"")
    assert keys(etcd) == ()


def test_elect_publishes_the_value_of_the_leader_while_the_command_runs(etcd: Etcd) -> None:
    with started(etcd, "elect", "e", "--value", "here", "--", "sh", "-c", "echo on; cat") as leading:
        assert line(leading) == "on"
        assert [kv.value for kv in keys(etcd, "e/")] == [b"here"]
        assert ended(leading)[0] == 0
    assert keys(etcd) == ()


def test_a_lock_that_is_not_acquired_in_time_has_its_own_exit_status(etcd: Etcd) -> None:
    with started(etcd, "lock", "l", "--", "sh", "-c", "echo on; cat") as holding:
        line(holding)
        result = run(etcd, "lock", "l", "--timeout", "0.1", "--", "echo", "mine")
        assert (result.exit_code, result.stdout) == (124, "")
        assert "l was not acquired within 0.1 s" in result.stderr
        assert len(keys(etcd)) == 1
        result = run(etcd, "lock", "l", "--timeout", "0", "--", "echo", "mine")
        assert (result.exit_code, result.stdout) == (124, "")
        assert "l is not free" in result.stderr
        assert run(etcd, "lock", "l", "--timeout", "0", "-E", "0", "--", "false").exit_code == 0
        assert ended(holding)[0] == 0
    assert run(etcd, "lock", "l", "--timeout", "0", "--", "true").exit_code == 0


@pytest.mark.ci
def test_a_waiting_command_names_what_blocks_it(etcd: Etcd) -> None:
    assert run(etcd, "kv", "put", "blocked/notes", "1").exit_code == 0
    inner = [sys.executable, "-m", "balancer", "cluster", "lock", "l", "--", "true"]
    with (
        started(etcd, "lock", "blocked", "--", "true") as blocked,
        started(etcd, "lock", "l", "--", *inner) as holding,
        started(etcd, "elect", "e", "--", "cat") as leading,
    ):
        assert wait_until(lambda: len(keys(etcd, "l/")) == 2 and keys(etcd, "e/"), PATIENCE)
        with started(etcd, "lock", "l", "--", "true") as third, started(etcd, "elect", "e", "--", "true") as candidate:
            assert error_line(candidate).startswith(f"waiting for {socket.gethostname()}:{leading.pid} (e/")
            assert error_line(third).startswith(f"waiting for process {holding.pid} on {socket.gethostname()} (l/")
        assert error_line(holding).endswith("a lock is not re-entrant")
        assert error_line(blocked).startswith("waiting for blocked/notes, which is not the key of a lock")


@pytest.mark.ci
def test_an_unreachable_cluster_is_not_reported_as_a_lock_in_use(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            gateway.on("/v3/lease/grant", SILENCE)
            for url in (gateway.url, "http://127.0.0.1:1"):
                with started(etcd, "lock", "l", "--timeout", "1", "--endpoints", url, "--", "echo", "mine") as waiting:
                    code, out, err = await asyncio.to_thread(ended, waiting)
                assert (code, out) == (125, "")
                assert "the cluster was not reached" in err

    asyncio.run(scenario())


def test_a_failed_job_is_repeated_and_a_successful_one_is_not(etcd: Etcd, tmp_path: Path) -> None:
    ran = tmp_path / "ran"
    job = ["--once", "60", "nightly", "--", "sh", "-c"]
    assert run(etcd, "lock", *job, f"echo fails >> {ran}; exit 3").exit_code == 3
    with started(etcd, "lock", *job, f"echo works >> {ran}") as first:
        second = run(etcd, "lock", *job, f"echo works >> {ran}")
        assert ended(first)[0] == 0
    assert (second.exit_code, second.output) == (0, "")
    assert ran.read_text().split() == ["fails", "works"]
    delete(etcd, "nightly.done")
    assert run(etcd, "lock", *job, f"echo again >> {ran}").exit_code == 0
    assert ran.read_text().split() == ["fails", "works", "again"]


def test_the_exit_status_is_128_plus_the_signal_that_killed_the_command(etcd: Etcd) -> None:
    assert run(etcd, "lock", "l", "--", "sh", "-c", "kill -9 $$").exit_code == 128 + 9


@pytest.mark.parametrize(
    ("command", "content", "code", "error"),
    [
        ("lock", b'exit "$1"\n', 7, ""),
        ("elect", b'exit "$1"\n', 7, ""),
        ("lock", b"#!/bin/sh\r\nexit 0\r\n", 126, "the interpreter in its line `#!` does not exist"),
        ("lock", b"\x7fELF\0\0\nexit 7\n", 126, "Exec format error"),
    ],
)
def test_a_script_needs_no_first_line_with_its_interpreter(
    etcd: Etcd, tmp_path: Path, command: str, content: bytes, code: int, error: str
) -> None:
    script = tmp_path / "deploy.sh"
    script.write_bytes(content)
    script.chmod(0o755)
    result = run(etcd, command, "l", "--", str(script), "7")
    assert (result.exit_code, error in result.stderr) == (code, True), result.stderr


def test_signals_are_passed_on_to_the_locked_command(etcd: Etcd) -> None:
    script = "trap 'echo usr1' USR1; trap 'echo term; exit 5' TERM; echo on; while :; do sleep 0.01; done"
    with started(etcd, "lock", "l", "--", "sh", "-c", script) as holding:
        assert line(holding) == "on"
        holding.send_signal(signal.SIGUSR1)
        assert line(holding) == "usr1"
        holding.send_signal(signal.SIGTERM)
        assert line(holding) == "term"
        assert ended(holding)[0] == 5
    assert keys(etcd) == ()


@pytest.mark.ci
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, -signal.SIGINT), (signal.SIGTERM, 143)])
def test_an_interrupted_command_leaves_the_queue_of_the_lock(etcd: Etcd, number: signal.Signals, code: int) -> None:
    with started(etcd, "lock", "l", "--", "sh", "-c", "echo on; cat") as holding:
        line(holding)
        with started(etcd, "lock", "l", "--", "echo", "mine") as waiting:
            assert wait_until(lambda: len(keys(etcd)) == 2, PATIENCE)
            waiting.send_signal(number)
            assert ended(waiting) == (code, "", "")
        assert len(keys(etcd)) == 1


@pytest.mark.parametrize("command", ["lock -s l --ttl 60", "elect --ttl=60 l -E3", "register /s/a 127.0.0.1:80"])
def test_the_options_after_the_name_of_a_program_belong_to_it(etcd: Etcd, command: str) -> None:
    with started(etcd, *command.split(), "echo", "--ttl", "1", "--", "--help") as running:
        assert ended(running) == (0, "--ttl 1 -- --help\n", "")


@pytest.mark.parametrize(("option", "status"), [("--shared", 0), ("--limit=3", 0), ("--limit=2", 124)])
def test_a_command_joins_two_readers_if_it_accepts_them(etcd: Etcd, option: str, status: int) -> None:
    with blocking.Coordination(etcd.urls) as client:
        read = client.lock("l", ttl=600, shared=True)
        with read, read, started(etcd, "lock", option, "--timeout", "0", "l", "true") as running:
            assert ended(running)[0] == status


@pytest.mark.parametrize("options", ["--shared --limit 2", "--shared --once 5", "--limit 2 --delay 1", "--limit 0"])
def test_options_that_contradict_a_shared_lock_are_refused(etcd: Etcd, options: str) -> None:
    result = run(etcd, "lock", *options.split(), "l", "true")
    assert result.exit_code == 2
    assert "--limit" in result.output


@pytest.mark.ci
def test_a_second_interrupt_does_not_wait_for_a_silent_cluster(etcd: Etcd) -> None:
    async def scenario() -> None:
        cable = await Cable.to(etcd.urls[0].removeprefix("http://"))
        async with Coordination(etcd.urls) as client, client.lock("l", ttl=60):
            with started(etcd, "lock", "l", "--endpoints", cable.address, "--", "true") as waiting:
                assert await asyncio.to_thread(wait_until, lambda: len(keys(etcd)) == 2, PATIENCE)
                cable.hold()
                while waiting.poll() is None:
                    waiting.send_signal(signal.SIGINT)
                    await asyncio.sleep(0.1)
                assert ended(waiting) == (-signal.SIGINT, "", "")
        await cable.close()

    asyncio.run(scenario())


_STUBBORN = """
trap '' TERM
sh -c 'trap "" TERM; echo $$; while :; do sleep 0.01; done' &
echo $$
while :; do sleep 0.01; done
"""


@pytest.mark.ci
def test_a_command_and_its_child_processes_are_stopped_when_the_lock_is_lost(etcd: Etcd) -> None:
    with started(etcd, "lock", "l", "--grace", "0.2", "--", "sh", "-c", _STUBBORN) as holding:
        pids = [int(line(holding)), int(line(holding))]
        delete(etcd, "l/")
        code, _, err = ended(holding)
        assert code == 123
        assert "its key was deleted" in err
        assert "the command was stopped" in err
        assert not any(map(alive, pids))


def test_a_command_that_ends_after_sigterm_is_not_killed(etcd: Etcd) -> None:
    script = "trap 'echo cleaning up; exit 0' TERM; echo on; while :; do sleep 0.01; done"
    with started(etcd, "lock", "l", "--ttl", "60", "--grace", "20", "--", "sh", "-c", script) as holding:
        assert line(holding) == "on"
        delete(etcd, "l/")
        assert line(holding) == "cleaning up"
        assert ended(holding)[0] == 123


@pytest.mark.ci
def test_a_disconnected_command_ends_before_another_client_gets_the_lock(etcd: Etcd) -> None:
    async def scenario() -> None:
        cable = await Cable.to(etcd.urls[0].removeprefix("http://"))
        words = ["lock", "l", "--ttl", "2", "--grace", "0.3", "--endpoints", cable.address, "--", "sh", "-c", _STUBBORN]
        with started(etcd, *words) as holding:
            pids = [int(await asyncio.to_thread(line, holding)) for _ in range(2)]
            cable.hold()
            async with Coordination(etcd.urls) as client, client.lock("l", ttl=5):
                assert not any(map(alive, pids))
            assert (await asyncio.to_thread(ended, holding))[0] == 123
        await cable.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_a_job_ends_if_the_process_that_holds_its_lock_is_killed_or_paused(etcd: Etcd, number: signal.Signals) -> None:
    with started(etcd, "lock", "l", "--ttl", "3", "--grace", "0.2", "--", "sh", "-c", _STUBBORN) as holding:
        pids = [int(line(holding)), int(line(holding))]
        os.killpg(holding.pid, number)
        assert wait_until(lambda: not any(map(alive, pids)), PATIENCE)
        holding.send_signal(signal.SIGCONT)
        assert ended(holding)[0] == (123 if number == signal.SIGSTOP else -number)


@pytest.mark.parametrize("launcher", ["", "timeout 100", "setsid"])
def test_the_lock_is_held_until_the_program_of_a_stopped_script_has_ended(etcd: Etcd, launcher: str) -> None:
    program = f'trap "" TERM; echo on; read x; {sys.executable} -m balancer cluster kv put --guarded late 1'
    with started(etcd, "lock", "l", "--", "sh", "-c", f"echo $$; {launcher} sh -c '{program}'; true") as holding:
        script = int(line(holding))
        assert line(holding) == "on"
        holding.terminate()
        assert wait_until(lambda: not alive(script), PATIENCE)
        assert ended(holding)[0] == 143
    assert [kv.key for kv in keys(etcd)] == [b"late"]


def test_a_background_process_keeps_the_lock_and_a_daemon_does_not(etcd: Etcd) -> None:
    script = "setsid sleep 100 >&- 2>&- & echo $!; sleep 100 & echo $!; exit 7"
    with started(etcd, "lock", "l", "--", "sh", "-c", script) as holding:
        daemon = int(line(holding))
        try:
            assert error_line(holding).endswith(f"its processes: {line(holding)} (sleep)")
            assert keys(etcd, "l/")
            holding.terminate()
            assert ended(holding)[0] == 7
            assert alive(daemon)
        finally:
            os.kill(daemon, signal.SIGKILL)


def test_a_paused_job_gets_sigterm_and_does_not_count_as_done(etcd: Etcd) -> None:
    script = "trap 'exit 0' TERM; echo $$; while :; do sleep 0.01 & wait; done"
    with started(etcd, "lock", "--once", "60", "l", "--", "sh", "-c", script) as holding:
        pause(int(line(holding)))
        holding.terminate()
        assert ended(holding)[0] == 0
    assert keys(etcd) == ()


def test_a_guarded_change_is_made_only_while_the_lock_is_held(etcd: Etcd) -> None:
    balancer = f"{sys.executable} -m balancer cluster kv"
    script = f"{balancer} put --guarded a 1; echo $BALANCER_FENCING_TOKEN $BALANCER_LOCK_KEY;"
    script += f"{balancer} del --guarded --prefix a"
    with started(etcd, "lock", "l", "--", "sh", "-c", script) as holding:
        assert line(holding).startswith("revision ")
        token, key = line(holding).split()
        assert ended(holding) == (0, "deleted 1\n", "")
    late = {"BALANCER_FENCING_TOKEN": token, "BALANCER_LOCK_KEY": key}
    result = run(etcd, "kv", "put", "--guarded", "a", "2", environ=late)
    assert result.exit_code == 4
    assert "is not held any more, so nothing was changed" in result.stderr
    assert keys(etcd) == ()


@pytest.mark.ci
def test_register_restores_its_key_until_it_is_stopped(etcd: Etcd) -> None:
    with started(etcd, "register", "/api/a", "127.0.0.1:1") as registering:
        assert wait_until(lambda: keys(etcd, "/api/"), PATIENCE)
        (first,) = keys(etcd, "/api/")
        assert (first.key, first.value) == (b"/api/a", b"127.0.0.1:1")
        revoke(etcd, first.lease)
        assert wait_until(lambda: keys(etcd, "/api/"), PATIENCE)
        registering.terminate()
        assert ended(registering)[0] == 143
    assert keys(etcd) == ()


def test_register_keeps_its_key_while_any_process_of_the_server_runs(etcd: Etcd) -> None:
    script = f"{sys.executable} -m balancer cluster kv get /api/a & exit 7"
    with started(etcd, "register", "/api/a", "127.0.0.1:1", "--", "sh", "-c", script) as registering:
        assert ended(registering)[:2] == (7, "127.0.0.1:1\n")
    assert keys(etcd) == ()


@pytest.mark.parametrize("number", [1, 2], ids=["blocking", "asyncio"])
def test_the_documented_python_example_works(etcd: Etcd, project: Path, number: int) -> None:
    text = (project / "docs/reference/client.md").read_text(encoding="utf-8")
    example = text.split("```python\n")[number].partition("```")[0]
    assert '["http://10.0.0.1:2379", "http://10.0.0.2:2379"]' in example
    code = example.replace('["http://10.0.0.1:2379", "http://10.0.0.2:2379"]', repr(etcd.urls))
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert result.stdout.startswith("token ")
    assert [(kv.key, kv.value) for kv in keys(etcd)] == [(b"deployed", b"v7")]
