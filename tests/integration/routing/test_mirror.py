"""A `mirror` with a real daemon. tests/virtual/test_mirror.py has its rules."""

import socket
from pathlib import Path

from tests.support.daemons.scripted import PATIENCE, Origin, Scene, Talk


def test_a_mirror_that_hangs_delays_neither_the_client_nor_a_stop(tmp_path: Path) -> None:
    with Origin() as origin, socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(PATIENCE)
        mirror = {"pool": "next", "unsafe_methods": True, "timeout": "10m"}
        configuration = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "app", "mirror": mirror}],
            "pools": {
                "app": {"backends": [f"127.0.0.1:{origin.port}"]},
                "next": {"backends": [f"127.0.0.1:{silent.getsockname()[1]}"], "timeouts": {"first_byte": "off"}},
            },
        }
        scene = Scene(configuration, tmp_path)
        try:
            body = b"0123456789" * 30_000
            assert scene.ask("web", "/a", method="POST", body=body).status == 200
            with silent.accept()[0] as connection:
                copy = Talk(connection).request()
                assert (copy.target, copy.body) == ("/a", body)
                assert scene.daemon.stop(timeout=PATIENCE) == 0
        finally:
            scene.close()
