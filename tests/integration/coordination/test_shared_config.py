"""`balancer config` with three real balancers, in an embedded cluster and with an etcd."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli import shared_config
from balancer.client.blocking import Coordination
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import NAMES, PATIENCE, TOKEN, Three, get, write_token
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.scripted import Origin, ok
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

SECRET = "only-in-the-environment"
HISTORY = "/balancer/shared/history/site"
SITE = """\
listeners:
  web: {{bind: "127.0.0.1:${{PORT}}"}}
routes:
  - {{name: word, match: {{path: /word}}, respond: {{status: 200, body: {word}}}}}
  - {{name: all, pool: {pool}, error_pages: {page}}}
pools:
  {pool}:
    backends: ["127.0.0.1:{port}"]
    health_check: {check}
"""


class Sharing(Three):
    """Each balancer has only its own settings, and includes `cluster:site`."""

    def __init__(self, folder: Path, origin: Origin, etcd=()) -> None:
        self.origin = origin
        self.token = write_token(folder)
        self.ports = dict(zip(NAMES, free_ports(3), strict=True))
        super().__init__(folder, etcd=etcd)

    def configuration(self, name):
        usual = super().configuration(name)
        return {"coordination": usual["coordination"], "admin": usual["admin"], "include": ["cluster:site"]}

    def options(self, name):
        return {"environ": {"PORT": str(self.ports[name]), "SECRET": SECRET}}

    def write(self, word: str, **settings) -> str:
        usual = {"pool": "app", "port": self.origin.port, "check": "/healthz", "page": "on"}
        text = SITE.format(word=word, **usual | settings)
        (self.folder / "site.yaml").write_text(text)
        return text

    def push(self, word: str, *options: str, at: str = "n1", **settings) -> subprocess.CompletedProcess[str]:
        self.write(word, **settings)
        return self.command("config", "push", "site.yaml", *options, at=at)

    def must_push(self, word: str, **settings) -> subprocess.CompletedProcess[str]:
        pushed = self.push(word, **settings)
        assert pushed.returncode == 0, pushed.stdout + pushed.stderr + self.said()
        return pushed

    def words(self, names=NAMES) -> set[str]:
        return {get(f"http://127.0.0.1:{self.ports[name]}/word")[1] for name in names}

    def history(self) -> list[int]:
        return [each["number"] for each in self.shown("n1", "shared-config")["history"]]

    def client(self) -> Coordination:
        return Coordination(f"http://127.0.0.1:{self.clients['n1']}", user="root", password=self.token.read_text())


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    def answer(talk, message) -> bool:
        is_missing = "/wrong" in message.line
        return bool(talk.send(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n" if is_missing else ok(b"app")))

    with Origin() as made:
        made.fallback = answer
        yield made


@pytest.fixture(scope="module")
def running(origin, tmp_path_factory) -> Iterator[Sharing]:
    with Sharing(tmp_path_factory.mktemp("sharing"), origin) as made:
        made.until_running()
        made.before_first_push = [made.admin("n2", "/readyz"), made.words(), made.kinds("n2")]
        made.must_push("first")
        made.after_first_push = made.admin("n1", "/api/v1/cluster/balancers")[1]
        assert wait_until(lambda: made.words() == {"first"}, PATIENCE)
        yield made


@pytest.fixture
def three(running) -> Sharing:
    running.until_running()
    running.word = running.words().pop()
    assert running.words() == {running.word}
    return running


def test_a_balancer_without_a_version_serves_nothing_and_is_not_ready(three):
    (status, text), words, kinds = three.before_first_push
    assert (status, words) == (503, {""})
    assert "no version of cluster:site" in text
    assert "shared_config_missing" in kinds
    assert "shared_config_missing" not in three.after_first_push
    assert [three.admin(name, "/readyz")[0] for name in NAMES] == [200] * 3
    assert not any(kind.startswith("shared_config") for kind in three.kinds("n2"))


def test_versions_are_pushed_shown_compared_and_rolled_back(three):
    first = three.write(three.word)
    pushed = three.must_push("second", at="n2")
    number = three.history()[-1]
    assert pushed.stdout.splitlines()[-1] == f"version {number} of site is stored, and in use at n1, n2, n3"
    assert three.words() == {"second"}
    assert f'balancer_shared_config_version{{name="site"}} {number}' in three.admin("n3", "/metrics")[1]
    assert f"# balancer base: site version {number} " in (three.folder / "site.yaml").read_text()
    older = three.command("config", "show", str(number - 1), at="n3").stdout
    assert older.startswith(first)
    (three.folder / "site.yaml").write_text(older)
    stale = three.command("config", "push", "site.yaml")
    assert (stale.returncode, f"--base {number}" in stale.stderr, three.words()) == (1, True, {"second"})
    changed = [line for line in three.command("config", "diff", "site.yaml").stdout.splitlines() if "body" in line]
    assert [(line[0], line.split()[-1]) for line in changed] == [("-", "second}}"), ("+", three.word + "}}")]

    assert three.command("config", "rollback", "-m", "too slow").returncode == 0
    assert three.words() == {three.word}
    last = three.command("config", "history", "site").stdout.splitlines()[-1]
    assert last.split()[0] == str(number + 1)
    assert last.endswith(f"  rollback to {number - 1}, current  too slow")


def test_one_refusal_changes_nothing_and_names_machine_file_and_line(three):
    for name in ("n1", "n3"):
        (three.folder / name / "page.html").write_text("sorry")
    before = three.history(), [len(each.events("config.reloaded")) for each in three.daemons.values()]
    refused = three.push("never", page="page.html")
    assert refused.returncode == 1
    assert "\nn2: site.yaml:5:" in refused.stdout
    assert refused.stderr == "refused by n2; nothing was changed\n"
    assert (three.history(), [len(each.events("config.reloaded")) for each in three.daemons.values()]) == before


def test_a_push_with_an_unknown_placeholder_is_refused(three):
    refused = three.push('never, headers: {X-A: "{id}"}')
    assert (refused.returncode, "if it is text, write {{id}}" in refused.stdout) == (1, True), refused.stdout
    assert three.words() == {three.word}


@pytest.mark.parametrize("mistake", [{"check": "/wrong"}, {"pool": "renamed", "port": 1, "check": "off"}], ids=str)
def test_a_pool_that_loses_its_last_backend_rolls_the_push_back(three, mistake):
    before = three.history()
    failed = three.push("never", **mistake)
    assert failed.returncode == 1
    assert "has no usable backend" in failed.stdout
    assert "reloaded" not in failed.stdout
    assert "rolled back at" in failed.stderr
    assert (three.words(), three.history()) == ({three.word}, before)


def test_a_pool_that_is_down_anyway_blocks_no_push(three):
    assert three.push("forced", "--force", check="/wrong").returncode == 0
    assert "has no usable backend" in three.must_push("down", check="/wrong-too").stdout
    three.must_push("repaired")


def test_a_failed_reload_at_the_last_balancer_rolls_back_the_others(three):
    (port,) = free_ports(1)
    (three.folder / "site.yaml").write_text(
        three.write("never").replace("listeners:\n", f'listeners:\n  taken: {{bind: "127.0.0.1:{port}"}}\n')
    )
    failed = three.command("config", "push", "site.yaml")
    assert failed.stdout.count("reloaded") == 1, failed.stdout
    assert failed.returncode == 1
    assert three.words() == {three.word}
    assert get(f"http://127.0.0.1:{port}/word")[0] == 0
    assert not any("file_refused" in three.kinds(name) for name in NAMES)


@contextmanager
def failing_push(three: Sharing) -> Iterator[str]:
    """Hold a push at its first balancer, whose name this yields. It is rolled back after the block."""
    probed, released = threading.Event(), threading.Event()

    def fail_late(talk, _) -> bool:
        probed.set()
        released.wait(PATIENCE)
        return bool(talk.send(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"))

    three.origin.on("/held", fail_late)
    with ThreadPoolExecutor(1) as thread:
        push = thread.submit(three.push, "never", check="{path: /held, interval: 100s, timeout: 90s}")
        try:
            assert probed.wait(PATIENCE)
            (first,) = (name for name in NAMES if three.words([name]) == {"never"})
            yield first
        finally:
            released.set()
        assert f"rolled back at {first}" in push.result().stderr


def test_a_rollback_keeps_an_edit_that_was_reloaded_during_the_push(three):
    """The trial has read the edit too, so the reload finds the same texts. A later, broken edit does no harm."""
    own_route = {"name": "own", "match": {"path": "/own"}, "respond": {"body": "edited"}}
    with ExitStack() as stack:
        for name, daemon in three.daemons.items():
            daemon.write({"routes": [own_route]} | three.configuration(name))
            stack.callback(daemon.write, three.configuration(name))
        with failing_push(three) as first:
            assert three.command("reload", at=first).returncode == 0
            three.daemons[first].write({"unfinished": "edit"} | three.configuration(first))
    assert three.words() == {three.word}
    assert get(f"http://127.0.0.1:{three.ports[first]}/own") == (200, "edited")


def test_a_rollback_keeps_the_live_changes_of_a_pool_that_was_renamed_during_the_push(three, origin):
    stopped, drained = free_ports(2)

    def write(name: str, pool: str, host: str) -> None:
        backends = [{"name": f"{pool}{port}", "address": f"{host}:{port}"} for port in (stopped, drained)]
        pools = {f"{pool}-deployed": {"backends": backends[:1]}, f"{pool}-drained": {"backends": backends[1:]}}
        if pool == "new":
            for new_name, settings in (*pools.items(), *((each["name"], each) for each in backends)):
                settings["was"] = new_name.replace("new", "old")
        three.daemons[name].write({"pools": pools} | three.configuration(name))

    def run(name: str, *words: str) -> None:
        done = three.command(*words, at=name)
        assert done.returncode == 0, done.stdout + done.stderr

    def states(name: str, pool: str) -> dict[str, str]:
        (found,) = (each for each in json.loads(three.admin(name, "/api/v1/pools")[1])["pools"] if each["name"] == pool)
        return {each["address"]: each["state"] for each in found["backends"]}

    with ExitStack() as stack:
        for name, daemon in three.daemons.items():
            stack.callback(run, name, "reload", "--discard-live")
            stack.callback(daemon.write, three.configuration(name))
            write(name, "old", "127.0.0.1")
            run(name, "reload")
            run(name, "deploy", "old-deployed", f"127.0.0.1:{origin.port}")
            run(name, "drain", "old-drained", f"old{drained}")
        with failing_push(three) as first:
            write(first, "new", "localhost")
            run(first, "reload")
            before = states(first, "new-deployed"), states(first, "new-drained")
        assert list(before[0]) == [f"127.0.0.1:{origin.port}"]
        assert set(before[1].values()) == {"drained"}
        assert (states(first, "new-deployed"), states(first, "new-drained")) == before


def test_a_misnamed_file_does_not_become_a_second_name(three):
    (three.folder / "site-new.yaml").write_text(three.write("never"))
    refused = three.command("config", "push", "site-new.yaml")
    assert refused.returncode == 1
    compared = three.command("config", "diff", "site-new.yaml")
    assert (compared.returncode, "\n+routes:\n" in compared.stdout) == (0, True)
    assert "the names are: site" in compared.stderr
    assert "the balancers include site, and none includes site-new" in refused.stderr


def test_a_text_can_come_from_standard_input(three):
    text = three.write("piped")
    assert "body: piped" in three.command("config", "diff", "-", "--name", "site", stdin=text).stdout
    assert three.command("config", "push", "-", "--name", "site", stdin=text).returncode == 0
    assert three.words() == {"piped"}


@pytest.mark.parametrize(
    ("words", "advice"),
    [("apply -f site.yaml", "config push FILE"), ("histroy", "'history'"), ("push - --admin 127.0.0.1:1", "--name")],
)
def test_a_guessed_command_gets_advice(words, advice):
    result = CliRunner().invoke(shared_config.command, words.split())
    assert result.exit_code == 2
    assert advice in result.output


def test_no_variable_reaches_the_cluster(three):
    with three.client() as client, client.watch("/balancer/", prefix=True) as watch:
        pushed = three.must_push('"${SECRET}"')
        client.put("/balancer/end", "")
        values = []
        for event in watch:
            values.append(event.kv.value)
            if event.kv.key == b"/balancer/end":
                break
    assert three.words() == {SECRET}, pushed.stdout
    assert any(b"${SECRET}" in value for value in values)
    assert not any(SECRET.encode() in value for value in values)
    three.must_push("plain")


def test_the_right_to_write_keys_brings_no_old_version_back(three):
    with three.client() as client:
        old = client.get(HISTORY).value
        three.must_push("newer")
        numbers = three.history()
        client.put(HISTORY, old)
    assert wait_until(lambda: all("shared_config_missing" in three.kinds(name) for name in NAMES), PATIENCE)
    assert three.words() == {"newer"}
    assert "is unchanged" in three.must_push("newer").stdout
    assert three.history() == numbers
    assert not any("shared_config_missing" in three.kinds(name) for name in NAMES)


def test_the_token_is_rotated_as_the_manual_says(three):
    numbers = three.history()
    three.token.write_text(TOKEN[::-1])
    (three.folder / "site.yaml").write_text(three.command("config", "show").stdout)
    assert "shared_config_missing" in three.kinds("n1")
    assert three.command("config", "push", "site.yaml").returncode == 0
    assert (three.words(), three.history()) == ({three.word}, numbers)
    assert not any("shared_config_missing" in three.kinds(name) for name in NAMES)


def test_a_balancer_that_returns_and_refuses_the_version_is_a_problem_until_it_is_repaired(three):
    three.daemons["n3"].stop()
    for name in ("n1", "n2"):
        (three.folder / name / "later.html").write_text("sorry")
    pushed = three.must_push("later", page="later.html")
    assert "n3: is not running" in pushed.stdout
    three.start("n3")
    assert wait_until(lambda: "shared_config_behind" in three.kinds("n3"), PATIENCE), three.said()
    assert three.words(["n3"]) == {three.word}
    (three.folder / "n3/later.html").write_text("sorry")
    assert three.command("reload", at="n3").returncode == 0
    assert three.words() == {"later"}
    assert wait_until(lambda: "shared_config_behind" not in three.kinds("n3"), PATIENCE)


def test_the_version_survives_an_upgrade_and_a_reload_cannot_lose_it(three):
    daemon = three.daemons["n2"]
    good = three.configuration("n2")
    daemon.write(good | {"include": ["cluster:typo"]})
    for command in ("reload", "upgrade"):
        refused = three.command(command, at="n2")
        assert refused.returncode == 1
        assert "cluster:typo has no version here" in refused.stderr
    daemon.write(good)
    assert three.command("upgrade", at="n2").returncode == 0
    assert three.words() == {three.word}


@pytest.mark.real_part("etcd")
def test_it_works_with_an_etcd(origin, tmp_path):
    (tmp_path / "etcd").mkdir()
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(tmp_path / "etcd"))
        three = stack.enter_context(Sharing(tmp_path, origin, etcd=etcd.urls))
        three.until_running()
        three.must_push("first")
        assert three.push("never", check="/wrong").returncode == 1
        three.must_push("second", at="n3")
        assert three.words() == {"second"}
