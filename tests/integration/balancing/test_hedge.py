"""A late request gets a copy (`hedge`) in a real daemon. `tests/virtual/test_hedge.py` checks the rules."""

from contextlib import closing
from pathlib import Path

from click.testing import CliRunner

from balancer.cli import why
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok


def only_copies(talk: Talk, request: Message) -> None:
    if request.field("x-balancer-attempt"):
        talk.send(ok(b"copy", "Connection: close"))
    else:
        talk.rest()


def test_the_client_gets_the_response_to_the_copy_and_why_explains_it(tmp_path: Path) -> None:
    with Origin() as one, Origin() as two:
        one.fallback = two.fallback = only_copies
        pool = {"backends": [f"127.0.0.1:{each.port}" for each in (one, two)], "hedge": "20ms", "retry": {}}
        file = {
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "app"}],
            "pools": {"app": pool},
        }
        with closing(Scene(file, tmp_path)) as scene:
            assert scene.ask("web").body == b"copy"
            arguments = ["--admin", scene.daemon.admin, scene.logged(attempts=2)["id"]]

            def explained() -> str:
                return CliRunner().invoke(why.command, arguments).output

            assert eventually(lambda: "late, so another backend got a copy" in explained()), explained()
            assert "overtaken" in explained()
            scene.assert_at_rest()
