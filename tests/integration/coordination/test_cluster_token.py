"""Three real balancers with a cluster token: the move to it, its rotation, and the credentials of a program."""

import json
import shutil
import sys
import urllib.request
from base64 import b64decode
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.cluster.command import command as cluster_command
from balancer.client.blocking import Coordination
from balancer.client.errors import NotReachedError, OutcomeUnknownError
from balancer.client.tls import Tls
from balancer.credentials.cluster_token import Purpose, read_token
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import NAMES, PATIENCE, TOKEN, Three, merged
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.scripted import Origin, ok

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

SITE = """\
listeners: {{web: {{bind: "127.0.0.1:0"}}}}
routes: [{{name: all, pool: app}}]
pools:
  app: {{backends: ["127.0.0.1:{port}"], sticky: cookie}}
  other: {{backends: ["127.0.0.1:1"]}}
"""


def cluster(*words: object) -> Result:
    result = CliRunner().invoke(cluster_command, [str(word) for word in words])
    assert result.exit_code == 0, result.output
    return result


class Site(Three):
    """`stage` has the settings of each machine: the `former` secrets, the `token`, or `both`."""

    def __init__(self, folder: Path, stage: str, etcd: Sequence[str]) -> None:
        self.stage = dict.fromkeys(NAMES, stage)
        self.token = folder / "cluster.token"
        cluster("token", self.token)
        (folder / "former").write_text(TOKEN)
        for name in NAMES:
            shutil.copy(self.token, folder / f"{name}.token")
        super().__init__(folder, etcd=etcd)

    def configuration(self, name: str) -> dict[str, Any]:
        kind = "etcd" if self._etcd else "embedded"
        text = {"workers": 1, "coordination": super().configuration(name)["coordination"], "include": ["cluster:site"]}
        if self.stage[name] != "former":
            text = merged(text, {"coordination": {kind: {"token_file": str(self.folder / f"{name}.token")}}})
        if self.stage[name] != "token":
            former = str(self.folder / "former")
            text["admin"] = {"bind": "127.0.0.1:0", "token_file": former}
            if not self._etcd:
                text = merged(text, {"coordination": {kind: {"peer_secret_file": former}}})
        return text

    def token_file(self, name: str) -> Path:
        return self.folder / (f"{name}.token" if self.stage[name] == "token" else "former")

    def admin_token(self, name: str) -> str:
        return read_token(str(self.folder / f"{name}.token")).admin_tokens[-1] if self.stage[name] == "token" else TOKEN

    def problems(self, name: str) -> list[str]:
        return [each["text"] for each in self.shown(name, "status")["problems"] if each["kind"].startswith("token")]

    def until_problem(self, name: str, text: str) -> None:
        assert wait_until(lambda: text in "".join(self.problems(name)), PATIENCE), self.problems(name)

    def until_settled(self) -> None:
        self.until(lambda: all(self.running(name) == list(NAMES) and not self.problems(name) for name in NAMES))

    def push(self, origin: Origin, note: str, *, at: str = "n1") -> None:
        (self.folder / "site.yaml").write_text(f"{SITE.format(port=origin.port)}# {note}\n")
        self.done("config", "push", "site.yaml", at=at)

    def add_backend(self, origin: Origin) -> None:
        body = json.dumps({"name": "added", "address": f"127.0.0.1:{origin.port}", "cluster": True}).encode()
        headers = {"Authorization": f"Bearer {self.admin_token('n1')}", "Content-Type": "application/json"}
        url = f"{self.daemons['n1'].admin}/api/v1/pools/other/backends"
        urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=PATIENCE).close()

    def move(self, name: str, stage: str) -> None:
        before, self.stage[name] = self.stage[name], stage
        self.daemons[name].write(self.configuration(name))
        self.stage[name] = before  # the running daemon knows its admin token
        self.done("upgrade", at=name)
        self.stage[name] = stage
        assert self.serving()

    def finish(self, status: int = 0) -> str:
        daemon = ["--admin", self.daemons["n1"].admin, "--token-file", str(self.folder / "n1.token")]
        result = CliRunner().invoke(cluster_command, ["token", str(self.token), "--finish", *daemon])
        assert result.exit_code == status, result.output
        return result.output

    def distribute(self, *names: str) -> None:
        for name in names:
            shutil.copy(self.token, self.folder / f"{name}.token")

    def program(self, name: str) -> Coordination:
        files = self.folder / name
        cluster("credentials", self.daemons["n1"].config_path, name, "--may", "admin", "--folder", files)
        tls = Tls(ca=str(files / "ca.pem"), cert=str(files / "client.pem"), key=str(files / "client.key"))
        return Coordination(f"https://127.0.0.1:{self.clients['n1']}", tls=tls, timeout=5)


def move_to_token(site: Site, origin: Origin) -> None:
    site.move("n1", "both")
    site.until_problem("n1", "n2 has none")
    site.push(origin, "one member has the token")
    for name in NAMES[1:]:
        site.move(name, "both")
    site.until_settled()
    for name in NAMES:
        site.move(name, "token")
    site.until_settled()


@pytest.mark.parametrize(
    ("first_stage", "has_etcd"),
    [
        ("token", False),
        pytest.param("former", False, marks=pytest.mark.full),
        pytest.param("former", True, marks=pytest.mark.full),
    ],
)
def test_after_a_rotation_a_machine_needs_only_the_new_token(tmp_path: Path, first_stage: str, has_etcd: bool) -> None:
    with ExitStack() as stack:
        blue, green = (stack.enter_context(Origin()) for _ in range(2))
        for origin in (blue, green):
            origin.fallback = lambda talk, _: bool(talk.send(ok(b"")))
        etcd = stack.enter_context(Etcd(tmp_path)).urls if has_etcd else []
        site = stack.enter_context(Site(tmp_path, first_stage, etcd))
        site.until_settled()
        site.push(blue, "first")
        site.add_backend(green)
        expected = ["added"]
        if first_stage == "former":
            site.done("deploy", "app", f"127.0.0.1:{green.port}", "--cluster")
            expected.append(f"127.0.0.1:{green.port}")
            move_to_token(site, blue)
        old_program = None if has_etcd else stack.enter_context(site.program("old"))

        cluster("token", site.token, "--rotate")
        assert "Copy the file to all machines" in site.finish(1)
        site.distribute("n1")
        site.until_problem("n1", "is missing at n2, n3")
        assert "is missing at n2, n3" in site.finish(1)
        if first_stage == "former":
            site.push(blue, "one member has the new token")
        site.daemons["n3"].stop()
        site.distribute("n2")
        site.until_problem("n1", "not running: n3")
        assert ("kv del /balancer/known/n3" if has_etcd else "members remove n3") in site.finish(1)
        site.distribute("n3")
        site.start("n3")
        site.until_problem("n1", "is no longer needed")
        reader = stack.enter_context(Coordination(etcd) if has_etcd else site.program("new"))
        if old_program is not None:
            old_program.put("key", "old")
            reader.put("key", "new")
        site.finish()
        site.distribute(*NAMES)
        site.until_settled()
        assert site.serving()
        site.until(lambda: site.done("history").count("rotation of the cluster token") == 2)

        if old_program is not None:
            with pytest.raises((NotReachedError, OutcomeUnknownError)):
                old_program.get("key")
        texts = reader.get_prefix("/balancer/shared-texts/").kvs
        assert texts
        assert not [each.key for each in texts if b"listeners" in each.value]
        stored = json.loads(reader.get("/balancer/sessions").value)
        secret = (site.daemons["n3"].runtime_dir / "session-secret").read_text().split()[0]
        assert stored.keys() == {"version", "sealed"}
        sealed = b64decode(stored["sealed"])
        assert (
            read_token(str(site.token)).unseal(Purpose.SESSIONS, "/balancer/sessions", sealed).value == secret.encode()
        )

        site.daemons["n3"].stop()
        shutil.rmtree(site.daemons["n3"].runtime_dir, ignore_errors=True)
        site.start("n3")

        def servers() -> list[str]:
            pools = json.dumps(site.shown("n3", "pools"))
            return [name for name in expected if f'"name": "{name}"' in pools]

        assert wait_until(lambda: servers() == expected, PATIENCE), (servers(), site.daemons["n3"].stderr)
        if not has_etcd:
            endpoint = f"127.0.0.1:{site.clients['n1']}"
            login = ("--user", "root", "--password-file", tmp_path / "admin")
            (tmp_path / "admin").write_text(site.admin_token("n1"))
            assert "rotate the token" in cluster("--endpoints", endpoint, *login, "members", "remove", "n3").output
