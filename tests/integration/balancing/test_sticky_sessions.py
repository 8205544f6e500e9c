"""The life of a session in real daemons. `tests/virtual/test_sticky_sessions.py` checks the rules."""

from contextlib import closing
from pathlib import Path

from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.scripted import Origin, Scene, eventually, ok
from tests.support.daemons.upgrades import upgrade


def servers(scene: Scene, cookie: str) -> set[str]:
    return {scene.ask("web", "/", cookie).body.decode() for _ in range(6)}


def test_a_session_survives_a_restart_and_an_upgrade_and_ends_in_a_drain(tmp_path: Path) -> None:
    with Origin() as one, Origin() as two:
        one.fallback = lambda talk, _: bool(talk.send(ok(b"a")))
        two.fallback = lambda talk, _: bool(talk.send(ok(b"b")))
        backends = [{"name": name, "address": f"127.0.0.1:{each.port}"} for name, each in (("a", one), ("b", two))]
        file = {
            "workers": 2,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "app"}],
            "pools": {"app": {"sticky": {"ends_after": "1s"}, "backends": backends}},
        }
        with closing(Scene(file, tmp_path)) as scene:
            first = scene.ask("web")
            home, cookie = first.body.decode(), "Cookie: " + first.field("set-cookie").partition(";")[0]
            assert servers(scene, cookie) == {home}
        with closing(Scene(file, tmp_path)) as scene:
            assert servers(scene, cookie) == {home}
            assert upgrade(scene.daemon)[0] == 200, scene.daemon.stderr
            assert servers(scene, cookie) == {home}
            drain = ["drain", "app", home, "--keep-sessions", "--wait", "--admin", scene.daemon.admin]
            output = CliRunner().invoke(main, drain).output
            assert "it gets no new clients, and existing sessions continue" in output
            assert "all sessions have ended" in output
            assert eventually(lambda: servers(scene, cookie) == {"a", "b"} - {home})
