"""`balancer config` with three real balancers, in an embedded cluster and with an etcd.

The rules of a push are in tests/virtual/test_cluster_pushes.py.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli import shared_config
from balancer.client.blocking import Coordination
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, get, write_token
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.scripted import Origin, ok
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

SECRET = "only-in-the-environment"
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
