"""`balancer config` at three balancers that share the configuration `site`."""

from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import Result

from balancer.cli import shared_config
from balancer.clock import monotonic
from tests.support.virtual.backends import Reply
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE
from tests.support.virtual.fleet import TOKEN, Fleet, Machine

HISTORY = "/balancer/shared/history/site"
OWN = "routes: []\ninclude: ['cluster:site']"
SITE = """\
routes:
  - {{name: word, match: {{path: /word}}, respond: {{status: 200, body: {word}}}}}
  - {{name: all, pool: {pool}, error_pages: {page}}}
pools:
  {pool}: {{backends: [{backend}], health_check: {check}}}
"""
FAILS_LATE = {"backend": RED, "check": "{path: /, interval: 100s, timeout: 90s}"}


class Site:
    """RED fails its health checks. `meanwhile` runs at each pause of a command."""

    def __init__(self, fleet: Fleet, machines: list[Machine], patch: pytest.MonkeyPatch) -> None:
        self.fleet = fleet
        self.machines = machines
        self.first = machines[0]
        self.meanwhile: Callable[[], object] = bool
        patch.chdir(fleet.folder)
        patch.setattr(shared_config, "time", SimpleNamespace(sleep=self._sleep, monotonic=monotonic))
        for machine in machines:
            machine.virtual.backend(RED).check_reply = Reply(404, after=2)

    def _sleep(self, seconds: float) -> None:
        self.first.virtual.advance(seconds)
        self.meanwhile()

    def write(self, word: str, file: str = "site.yaml", **settings: str) -> str:
        usual = {"pool": "app", "backend": BLUE, "check": "/healthz", "page": "on"}
        Path(file).write_text(SITE.format(word=word, **usual | settings))
        return file

    def push(self, word: str, *options: str, **settings: str) -> Result:
        return self.first.command("config", "push", self.write(word, **settings), *options)

    def must_push(self, word: str, *options: str, **settings: str) -> str:
        return self.first.done("config", "push", self.write(word, **settings), *options)

    def fail_push(self, during_trial: Callable[[Machine], object]) -> Machine:
        """Return the balancer that has tried the version, and has rolled it back."""
        triers = []

        def look() -> None:
            triers.extend(each for each in self.machines if word_of(each) == "never")
            if triers:
                self.meanwhile = bool
                during_trial(triers[0])
                self.first.done("config", "history")  # the command of the push goes on at this balancer

        self.meanwhile = look
        failed = self.push("never", **FAILS_LATE)
        (trier,) = triers
        assert f"rolled back at n{self.machines.index(trier) + 1}" in failed.stderr
        return trier

    def words(self) -> set[str]:
        return set(map(word_of, self.machines))

    def history(self) -> list[int]:
        return [each["number"] for each in self.first.virtual.admin("/api/v1/shared-config")["history"]]

    def having(self, kind: str) -> list[bool]:
        """Which balancers have a problem of this kind after a moment."""
        self.first.virtual.advance(3)
        return [has_problem(each, kind) for each in self.machines]


def word_of(machine: Machine) -> str:
    return machine.virtual.ask("/word").body.decode()


def has_problem(machine: Machine, kind: str) -> bool:
    return any(each["kind"] == kind for each in machine.virtual.admin("/api/v1/status")["problems"])


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    fleet = Fleet(tmp_path)
    with fleet.machines("routes: [{respond: {status: 200}}]") as machines:
        made = Site(fleet, machines, monkeypatch)
        made.must_push("first")
        for machine in machines:
            machine.virtual.reload(machine.whole(OWN))
        made.first.virtual.advance(3)
        yield made


def test_a_refusal_changes_nothing_and_names_machine_file_and_line(site: Site) -> None:
    def state() -> object:
        return site.history(), site.words(), [len(each.virtual.events("config.reloaded")) for each in site.machines]

    for name in ("n1", "n3"):
        Path(name, "page.html").write_text("sorry")
    before = state()
    refused = site.push("never", page="page.html")
    assert (refused.exit_code, refused.stderr) == (1, "refused by n2; nothing was changed\n")
    assert "\nn2: site.yaml:3:" in refused.stdout
    refused = site.push('never, headers: {X-A: "{id}"}')
    assert (refused.exit_code, "if it is text, write {{id}}" in refused.stdout) == (1, True), refused.stdout
    assert state() == before


def test_a_push_that_would_rename_a_route_in_maintenance_is_refused(site: Site) -> None:
    site.first.done("maintenance", "word", "--for", "1h")
    Path("site.yaml").write_text(Path("site.yaml").read_text().replace("name: word", "name: other"))
    refused = site.first.command("config", "push", "site.yaml")
    assert (refused.exit_code, 'write `name: "word"`' in refused.stdout) == (1, True), refused.output
    assert {each.virtual.ask("/word").status for each in site.machines} == {503}


def test_a_misnamed_file_does_not_become_a_second_name(site: Site) -> None:
    file = site.write("never", "site-new.yaml")
    refused = site.first.command("config", "push", file)
    assert refused.exit_code == 1
    assert "the balancers include site, and none includes site-new" in refused.stderr
    compared = site.first.command("config", "diff", file)
    assert (compared.exit_code, "\n+routes:\n" in compared.stdout) == (0, True)
    assert "the names are: site" in compared.stderr


def test_a_pool_that_loses_its_last_backend_rolls_the_push_back_unless_it_is_down_anyway(site: Site) -> None:
    for machine in site.machines:
        machine.virtual.backend(SPARE).connects = "refuse"
    before = site.history()
    for mistake in ({"backend": RED}, {"pool": "renamed", "backend": SPARE, "check": "off"}):
        failed = site.push("never", **mistake)
        assert failed.exit_code == 1
        assert "has no usable backend" in failed.stdout
        assert "reloaded" not in failed.stdout
        assert "rolled back at" in failed.stderr
        assert (site.words(), site.history()) == ({"first"}, before)
    site.must_push("forced", "--force", backend=RED)
    site.first.virtual.advance(15)
    assert "has no usable backend" in site.must_push("down", backend=RED, check="/other")
    site.must_push("repaired")
    assert site.words() == {"repaired"}


def test_a_rollback_keeps_an_edit_that_was_reloaded_during_the_push(site: Site) -> None:
    """The trial has read the edit too, so the reload finds the same texts. A later, broken edit does no harm."""

    def reload_and_break(trier: Machine) -> None:
        trier.done("reload")
        trier.virtual.write(trier.whole(f"{OWN}\nunfinished: edit"))

    edited = OWN.replace("[]", "[{name: own, match: {path: /own}, respond: {body: edited}}]")
    for machine in site.machines:
        machine.virtual.write(machine.whole(edited))
    trier = site.fail_push(reload_and_break)
    assert (site.words(), trier.virtual.ask("/own").body) == ({"first"}, b"edited")


def test_a_rollback_keeps_the_decisions_of_a_pool_that_was_renamed_during_the_push(site: Site) -> None:
    def pools(prefix: str, host: str) -> str:
        def was(name: str) -> str:
            return f", was: old-{name}" if prefix == "new" else ""

        def pool(name: str, port: int) -> str:
            backend = f"{{name: {prefix}-{port}, address: '{host}:{port}'{was(str(port))}}}"
            return f"  {prefix}-{name}: {{backends: [{backend}]{was(name)}}}"

        return "\n".join([OWN, "pools:", pool("deployed", 81), pool("drained", 82)])

    def states(machine: Machine) -> list[dict[str, str]]:
        by_name = {each["name"]: each["backends"] for each in machine.virtual.admin("/api/v1/pools")["pools"]}
        return [{each["address"]: each["state"] for each in by_name[pool]} for pool in ("new-deployed", "new-drained")]

    def rename(trier: Machine) -> None:
        trier.virtual.names["app.test"] = ["10.0.0.9"]
        trier.virtual.reload(trier.whole(pools("new", "app.test")))
        before.extend(states(trier))

    before: list[dict[str, str]] = []
    for machine in site.machines:
        machine.virtual.reload(machine.whole(pools("old", "10.0.0.9")))
        machine.rate = 0
        machine.done("deploy", "old-deployed", GREEN, "--local")
        machine.done("drain", "old-drained", "old-82", "--local")
    trier = site.fail_push(rename)
    assert (list(before[0]), set(before[1].values())) == ([GREEN], {"drained"})
    assert states(trier) == before


def test_the_right_to_write_keys_brings_no_old_version_back(site: Site) -> None:
    run, client = site.first.virtual.run, site.first.client
    old = run(client.get(HISTORY)).value
    site.must_push("newer")
    numbers = site.history()
    run(client.put(HISTORY, old))
    assert (site.having("shared_config_missing"), site.words()) == ([True] * 3, {"newer"})
    assert "is unchanged" in site.must_push("newer")
    assert (site.having("shared_config_missing"), site.history()) == ([False] * 3, numbers)


def test_the_token_is_rotated_as_the_manual_says(site: Site) -> None:
    numbers = site.history()
    for machine in site.machines:
        machine.use_token(TOKEN[::-1])
        machine.virtual.reload(machine.whole(OWN))
    Path("site.yaml").write_text(site.first.command("config", "show").stdout)
    assert site.having("shared_config_missing")[0]
    site.first.done("config", "push", "site.yaml")
    assert (site.having("shared_config_missing"), site.words(), site.history()) == ([False] * 3, {"first"}, numbers)


def test_a_balancer_that_returns_and_refuses_the_version_is_a_problem_until_it_is_repaired(site: Site) -> None:
    away = site.machines[2]
    away.wire.snap()
    site.first.virtual.advance(30)
    for name in ("n1", "n2"):
        Path(name, "later.html").write_text("sorry")
    assert "n3: is not running" in site.must_push("later", page="later.html")
    away.wire.mend()
    site.first.virtual.advance(10)
    assert (has_problem(away, "shared_config_behind"), word_of(away)) == (True, "first")
    Path("n3/later.html").write_text("sorry")
    away.done("reload")
    assert (site.having("shared_config_behind"), site.words()) == ([False] * 3, {"later"})
