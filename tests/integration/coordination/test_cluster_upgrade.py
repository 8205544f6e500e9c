"""Upgrades of balancers with an embedded member: one member at a time, on the same data, while clients use them."""

import os
import shutil
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.client.tls import Tls
from balancer.python_process import URGENT
from tests.integration.coordination.mixed_releases import SECRET, certificates
from tests.integration.coordination.steady_use import SteadyUse, longest_gap
from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.three_balancers import (
    NAMES,
    PATIENCE,
    Three,
    ask,
    configuration,
    get,
    merged,
    put,
    value_at,
    write_token,
)
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins

# On a slow machine, three busy members would leave a new supervisor a few percent of a core, and it would start late.
AS_URGENT_AS_MEMBERS = ["nice", f"--adjustment={URGENT}"] if os.geteuid() == 0 else []


@pytest.mark.ci
@pytest.mark.real_starts
def test_the_member_ends_before_its_successor_starts(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data"), tmp_path) as daemon:
        assert wait_until(lambda: put(client, "YmVmb3Jl"), PATIENCE), daemon.stderr
        with SteadyLoad(daemon.address("web"), clients=2, body=b"served") as load:
            assert upgrade(daemon)[0] == 200, daemon.stderr
            assert wait_until(lambda: len(daemon.events("member.became_ready")) == 2, PATIENCE), daemon.stderr
            load.go_on(20)
        assert load.failures == [], "traffic does not wait for it"
        assert value_at(client) == "YmVmb3Jl"
        assert put(client, "YWZ0ZXI=")
        assert not daemon.events("member.failed"), "the addresses were free when the second one bound them"
        assert not daemon.events("member.ended")


@pytest.mark.ci
def test_an_upgrade_is_refused_if_the_member_would_refuse_its_data(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    config = configuration("n1", {"n1": peer}, client, tmp_path / "data")
    other = "paxos" if chosen_engine() == "raft" else "raft"
    wrong = {
        f"write `engine: {chosen_engine()}`": merged(config, {"coordination": {"embedded": {"engine": other}}}),
        "write `name: n1`": configuration("n2", {"n2": peer}, client, tmp_path / "data"),
    }
    with Daemon(config, tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        for advice, changed in wrong.items():
            daemon.write(changed)
            status, answer = upgrade(daemon)
            assert status != 200
            assert advice in str(answer)
            assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        assert len(daemon.events("member.became_ready")) == 1, "the first member still runs"


@pytest.mark.ci
def test_a_new_address_that_is_in_use_is_logged_after_an_upgrade(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data"), tmp_path) as daemon,
    ):
        port = taken.getsockname()[1]
        daemon.write(configuration("n1", {"n1": peer}, port, tmp_path / "data"))
        status, answer = upgrade(daemon)
        assert (status, "its cluster member is down: cannot bind" in str(answer)) == (409, True), daemon.stderr
        assert wait_until(lambda: daemon.events("member.failed"), PATIENCE), daemon.stderr
        taken.close()
        assert wait_until(lambda: put(port), PATIENCE), daemon.stderr
        (failed,) = daemon.events("member.failed")
        assert "already in use" in failed["error"]


@pytest.mark.ci
def test_the_daemon_reports_that_the_member_of_its_successor_is_down(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data") | {"workers": 1}, tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        (tmp_path / "data" / "identity").write_text("damaged")
        status, answer = upgrade(daemon)
        assert (status, "its cluster member is down: it " in str(answer)) == (409, True), answer
        assert wait_until(lambda: daemon.events("daemon.upgrade_incomplete"), PATIENCE)


class Moving(Three):
    """Three daemons with signed links. `tls` has the settings that a member gets at its next start."""

    def __init__(self, folder: Path) -> None:
        (folder / "secret").write_text(SECRET)
        self.tls: dict[str, dict[str, Any]] = {}
        super().__init__(folder, extra=self._member)

    def _member(self, name: str) -> dict[str, Any]:
        more = {"tls": self.tls[name]} if name in self.tls else {}
        return {"workers": 1, "coordination": {"embedded": {"peer_secret_file": str(self.folder / "secret"), **more}}}


@pytest.mark.full
@pytest.mark.timeout(900)
def test_daemons_become_an_encrypted_cluster_under_load(tmp_path: Path) -> None:
    """The two rounds of docs/how-to/manual-cluster.md: first both forms of connections, then only encrypted ones."""
    with Moving(tmp_path) as three:
        assert three.serving(), three.said()
        ports, tls = three.clients.values(), Tls(**certificates())
        body = {"key": "aw==", "value": "YQ=="}
        with SteadyUse([f"http://127.0.0.1:{port}" for port in ports], "plain") as plain:
            for name, port in three.clients.items():
                three.daemons[name].stop()
                three.tls[name] = {**certificates(), "required": False}
                three.start(name)
                assert wait_until(lambda port=port: put(port), PATIENCE), three.said()
            encrypted = SteadyUse([f"https://127.0.0.1:{port}" for port in ports], "encrypted", tls=tls)
            encrypted.start()
        with encrypted:
            for name, port in three.clients.items():
                three.tls[name] = certificates()
                daemon = three.daemons[name]
                daemon.write(three.configuration(name))
                assert upgrade(daemon)[0] == 200, daemon.stderr
                three.until(lambda port=port: ask(port, "/v3/kv/put", body, tls=tls.context()))
        assert [put(port) for port in ports] == [False] * 3, "connections without TLS are refused"
        for use in (plain, encrypted):
            use.check()
        answered = longest_gap([*plain.acknowledged.values(), *encrypted.acknowledged.values()])
        led = longest_gap([*plain.led, *encrypted.led])
        print(f"longest time without an answer {answered:.2f} s, without a leader {led:.2f} s")
        assert max(answered, led) < 1.0


class Released(Three):
    """Three daemons of the baseline in front of one origin. Each has its own installation."""

    def __init__(self, folder: Path, origin: int) -> None:
        self.installations = {name: Installation(folder / f"site-{name}") for name in NAMES}
        for installation in self.installations.values():
            installation.put_commit(BASELINE)
        pool = {"backends": [f"127.0.0.1:{origin}"], "health_check": "/?size=1"}
        self.ports = dict(zip(NAMES, free_ports(3), strict=True))
        self.site = {
            "listeners": {"web": {"bind": "127.0.0.1:${PORT}"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": pool},
        }
        write_token(folder)
        super().__init__(folder, extra=lambda _: {"workers": 1} | self.site)

    def options(self, name: str) -> dict[str, Any]:
        environ = self.installations[name].environ | {"PORT": str(self.ports[name])}
        return {"environ": environ, "current_folder": self.folder / name, "launcher": AS_URGENT_AS_MEMBERS}

    def push(self, name: str, *options: str, **more: Any) -> str:
        """Push as soon as the balancer sees all others."""
        self.until(lambda: self.running(name) == list(NAMES))
        file = self.folder / "site.yaml"
        file.write_text(yaml.safe_dump(self.site | more))
        return self.done("config", "push", str(file), *options, at=name)

    def include_site(self, name: str) -> None:
        own = {key: value for key, value in self.configuration(name).items() if key not in self.site}
        self.daemons[name].write(own | {"include": ["cluster:site"]})
        self.done("reload", at=name)

    def upgrade(self, name: str) -> str:
        self._load_grpc(name)
        self.installations[name].put("99.0")
        return self.hand_over(name)

    def hand_over(self, name: str) -> str:
        """Follow the manual, and wait until the old processes have ended. Returns what `balancer upgrade` prints."""
        daemon = self.daemons[name]
        old = daemon.pid
        printed = self.done("upgrade", at=name)
        endpoints = f"--endpoints=127.0.0.1:{self.clients[name]}"
        status = CliRunner().invoke(main, ["cluster", "status", "--wait=60", endpoints])
        assert status.exit_code == 0, status.output
        assert wait_until(lambda: old not in daemon.supervisors(), PATIENCE), daemon.stderr
        return printed

    def _load_grpc(self, name: str) -> None:
        """A member imports gRPC some seconds after its start, and the package must not be half replaced then."""
        with socket.create_connection(("127.0.0.1", self.clients[name]), PATIENCE) as connection:
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            assert connection.recv(1)


@pytest.mark.ci
@pytest.mark.both_engines
@pytest.mark.timeout(900)
def test_a_rolling_upgrade_from_the_baseline_fails_no_request(tmp_path: Path) -> None:
    """Nor does the move to a shared configuration, by the steps of docs/how-to/running-a-cluster.md."""
    with running_origins(1) as (origin,), Released(tmp_path, origin) as three, ExitStack() as clients:
        assert three.serving(), three.said()
        use = clients.enter_context(SteadyUse(three.urls, "load", pause=0.5))
        loads = [
            clients.enter_context(SteadyLoad(daemon.address("web"), clients=1, target="/?size=100", pause=0.1, **kind))
            for daemon in three.daemons.values()
            for kind in ({"new": True}, {"sent": b"order"})
        ]
        for name in three.daemons:
            printed = three.upgrade(name)
            assert "99.0" in printed
            for load in loads:
                load.go_on(5)
            if name == "n1":
                checked = three.push(name, "--dry-run")
                assert all(f"{each}: does not include" in checked for each in NAMES), checked
        assert "version 1 of site is stored" in three.push("n3")
        for name in three.daemons:
            three.include_site(name)
        shared = {"name": "shared", "match": {"path": "/shared"}, "respond": {"status": 200, "body": "by all"}}
        assert "in use at n1, n2, n3" in three.push("n2", routes=[shared, *three.site["routes"]])
        assert {get(f"http://127.0.0.1:{port}/shared") for port in three.ports.values()} == {(200, "by all")}
        for load in loads:
            load.go_on(5)
        clients.close()
        answered = sum(load.answered for load in loads)
        print(f"{answered} requests, {len(use.acknowledged)} writes, {len(use.tokens)} locks")
        assert [failure for load in loads for failure in load.failures] == []
        assert use.errors == []
        use.check()
        assert "Traceback" not in three.said()


class Migrating(Released):
    """Daemons of the baseline with a manual membership and a peer secret. `settings` has their `embedded` sections."""

    def __init__(self, folder: Path, origin: int) -> None:
        self.secret = folder / "secret"
        self.secret.touch(0o600)
        self.secret.write_text(SECRET)
        self.settings: dict[str, dict[str, Any]] = {}
        super().__init__(folder, origin)

    def configuration(self, name: str) -> dict[str, Any]:
        file = super().configuration(name)
        first = file["coordination"]["embedded"] | {"peer_secret_file": str(self.secret)}
        return file | {"coordination": {"embedded": self.settings.setdefault(name, first)}}

    def edit(self, name: str, **changes: Any) -> None:
        """Change the settings of a member, where None removes a key. Then upgrade it."""
        changed = self.settings[name] | changes
        self.settings[name] = {key: value for key, value in changed.items() if value is not None}
        own = {key: value for key, value in self.configuration(name).items() if key not in self.site}
        self.daemons[name].write(own | {"include": ["cluster:site"]})
        self.hand_over(name)

    def problems(self) -> set[str]:
        return {kind for name in NAMES for kind in self.kinds(name)}

    def member_ids(self) -> dict[str, str]:
        answer = ask(self.clients["n1"], "/v3/cluster/member/list", {"linearizable": True}) or {"members": []}
        return {member["name"]: member["ID"] for member in answer["members"] if not member.get("isLearner")}


@pytest.mark.full(small="test_a_rolling_upgrade_from_the_baseline_fails_no_request")
@pytest.mark.both_engines
@pytest.mark.timeout(900)
def test_a_cluster_of_the_baseline_moves_to_a_token_and_a_list_under_load(tmp_path: Path) -> None:
    """By the steps of docs/reference/cluster-token.md and docs/reference/automatic-membership.md."""
    token = tmp_path / "cluster.token"
    assert CliRunner().invoke(main, ["cluster", "token", str(token)]).exit_code == 0
    with running_origins(1) as (origin,), Migrating(tmp_path, origin) as three, ExitStack() as clients:
        assert three.serving(), three.said()
        voters = three.member_ids()
        use = clients.enter_context(SteadyUse(three.urls, "load", pause=0.2))
        loads = [
            clients.enter_context(SteadyLoad(("127.0.0.1", port), clients=1, target="/?size=100", pause=0.1))
            for port in three.ports.values()
        ]
        for name in NAMES:
            three.upgrade(name)
        three.push("n1")
        for name in NAMES:
            three.include_site(name)

        for name in NAMES:
            three.edit(name, token_file=str(token))
        assert wait_until(lambda: not three.problems() & {"token_differs", "token_rotation"}, PATIENCE), three.said()
        for name in NAMES:
            three.edit(name, peer_secret_file=None)
        addresses = three.settings["n1"]["members"]
        for name in NAMES:
            three.edit(name, members=[*addresses.values()], address=addresses[name])
        assert three.member_ids() == voters
        assert "in use at n1, n2, n3" in three.push("n2", routes=[{"name": "renamed", "pool": "web"}])
        assert wait_until(lambda: not three.problems(), PATIENCE), three.problems()
        for load in loads:
            load.go_on(5)
        clients.close()
        answered = sum(load.answered for load in loads)
        print(f"{answered} requests, {len(use.acknowledged)} writes, {len(use.tokens)} locks")
        assert [failure for load in loads for failure in load.failures] == []
        assert use.errors == []
        use.check()

        three.daemons["n3"].stop()
        shutil.rmtree(three.settings["n3"]["data_dir"])
        three.start("n3")
        assert wait_until(lambda: three.member_ids().get("n3") not in (None, voters["n3"]), PATIENCE), three.said()
        assert "Traceback" not in three.said()
