"""Redirects of a request to its own URL are logged. Other redirects are not."""

from pathlib import Path
from typing import NamedTuple

from balancer.proxy.exchange.redirect_loops import LOOPS_MIN
from tests.support.daemons.scripted import Origin, Scene, eventually, ok


class Case(NamedTuple):
    fields: tuple[str, ...]
    method: str = "GET"


# The client asks for /NAME/page?a=1, and the route removes /NAME only for "stripped".
HARMLESS = {
    "https": Case(("Location: https://{host}/https/page?a=1",)),
    "host": Case(("Location: http://www.other.test/host/page?a=1",)),
    "deeper": Case(("Location: /en/deeper/page?a=1",)),
    "query": Case(("Location: /query/page",)),
    "cookie": Case(("Location: /cookie/page?a=1", "Set-Cookie: seen=1")),
    "form": Case(("Location: /form/page?a=1",), "POST"),
}
LOOPS = {
    "absolute": Case(("Location: http://{host}/absolute/page?a=1",)),
    "relative": Case(("Location: /relative/page?a=1",)),
    "stripped": Case(("Location: /page?a=1",)),
}


def test_only_redirects_that_lead_to_the_same_request_are_logged(tmp_path: Path) -> None:
    def looping() -> set[str]:
        return {each["pool"] for each in scene.daemon.events("request.redirect_loop")}

    cases = HARMLESS | LOOPS
    routes = [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in cases]
    routes[-1]["rewrite"] = {"strip_prefix": "/stripped"}
    with Origin() as origin:
        pools = {name: {"backends": [f"127.0.0.1:{origin.port}"]} for name in cases}
        file = {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}
        scene = Scene(file, tmp_path)
        try:
            for name, case in cases.items():
                origin.fallback = lambda talk, asked, fields=case.fields: bool(
                    talk.send(ok(b"", *(one.format(host=asked.field("host")) for one in fields), status="302 Found"))
                )
                for _ in range(2 * LOOPS_MIN):  # a period of counting may end in between
                    assert scene.ask("web", f"/{name}/page?a=1", method=case.method).status == 302
            assert eventually(lambda: "stripped" in looping())
            assert looping() == LOOPS.keys()
            assert all(each["url"].endswith("/page") for each in scene.daemon.events("request.redirect_loop"))
        finally:
            scene.close()
