"""Files and cached pages are kept as ready responses. No visitor gets the header fields of another."""

from contextlib import closing

from tests.support.daemons.scripted import Origin, Scene, ok

OF_REQUEST = {"request": {"set": {"X-Real-IP": "{client}"}}, "response": {"set": {"X-Who": "all"}}}
OF_RESPONSE = {"response": {"set": {"X-Who": "{header.Who}"}}}
AS_TEXT = {"response": {"set": {"Content-Type": "text/plain"}}}


def test_ready_responses_have_the_changes_of_each_request(tmp_path):
    folder = tmp_path / "site"
    folder.mkdir()
    (folder / "a.png").write_bytes(b"x" * 2000)
    actions = {"file": {"files": str(folder)}, "page": {"pool": "app", "cache": True}}
    routes = [
        {"name": f"{kind}-{name}", "match": {"hosts": [f"{kind}-{name}"]}, "headers": headers, **action}
        for kind, action in actions.items()
        for name, headers in {"request": OF_REQUEST, "response": OF_RESPONSE, "text": AS_TEXT}.items()
    ]
    with Origin() as origin:
        page = ok(b"x" * 2000, "Cache-Control: max-age=600", "Content-Type: image/png")
        origin.on("/a.png", lambda talk, _: talk.send(page))
        listeners = {"web": {"bind": "127.0.0.1:0", "compress": "gzip"}}
        pools = {"app": {"backends": [f"127.0.0.1:{origin.port}"]}}
        scene = Scene({"listeners": listeners, "routes": routes, "pools": pools}, tmp_path)
        with closing(scene), scene.connect("web") as client:

            def ask(host, who):
                head = f"GET /a.png HTTP/1.1\r\nHost: {host}\r\nWho: {who}\r\nAccept-Encoding: gzip\r\n\r\n"
                response = client.send(head.encode()).response()
                return response.all("X-Who"), response.all("Content-Encoding")

            for kind in actions:
                for who in ("ann", "bob", "eve"):
                    assert ask(f"{kind}-request", who) == (["all"], [])
                    assert ask(f"{kind}-response", who) == ([who], [])
                    assert ask(f"{kind}-text", who) == ([], ["gzip"])
