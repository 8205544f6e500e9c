"""A daemon with the UDP listener `udp`, whose pool `app` has three backends."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import yaml

from tests.support.daemons import reloads
from tests.support.daemons.scripted import Scene, eventually
from tests.support.origins.udp import UdpClient, UdpOrigin

type Settings = dict[str, Any]


class UdpSite:
    """`udp`, `listener`, `pool` and `top` are further keys of these sections, and of the file."""

    def __init__(self, stack: ExitStack, folder: Path, *, host: str = "127.0.0.1", **sections: Settings) -> None:
        self._stack = stack
        self.origins = [stack.enter_context(closing(UdpOrigin(host))) for _ in range(3)]
        pool = {"backends": [each.address for each in self.origins], "retry": {}, "outlier_detection": {}}
        udp = {"pool": "app", **sections.get("udp", {})}
        listener = {"bind": f"[{host}]:0" if ":" in host else f"{host}:0", "udp": udp, **sections.get("listener", {})}
        file = {"listeners": {"udp": listener}, "pools": {"app": pool | sections.get("pool", {})}}
        top = sections.get("top", {})
        self.scene = Scene(top | {key: named | top.get(key, {}) for key, named in file.items()}, folder)
        stack.callback(self.scene.close)
        self.daemon = self.scene.daemon
        self.address = self.daemon.address("udp")

    def client(self, source: str = "", host: str = "") -> UdpClient:
        return self._stack.enter_context(closing(UdpClient((host or self.address[0], self.address[1]), source)))

    def origin(self, port: int) -> UdpOrigin:
        return next(each for each in self.origins if each.port == port)

    def seen(self) -> list[bytes]:
        return [seen.datagram for origin in self.origins for seen in origin.seen]

    def dropped(self, reason: str = "") -> float:
        return self.scene.metric("balancer_udp_dropped_total", **({"reason": reason} if reason else {}))

    def sessions(self) -> float:
        return self.scene.metric("balancer_udp_sessions")

    def edit(self, change: Callable[[Settings], object]) -> None:
        file = yaml.safe_load(self.daemon.config_path.read_text())
        change(file)
        self.daemon.write(file)

    def reload(self, change: Callable[[Settings], object]) -> None:
        self.edit(change)
        result = reloads.by_request(self.daemon)
        assert result.ok, result

    def assert_at_rest(self) -> None:
        assert eventually(lambda: self.sessions() == 0)
        self.scene.assert_at_rest()


@contextmanager
def udp_sites(folder: Path) -> Iterator[Callable[..., UdpSite]]:
    """Yield a function that opens a site. At the end, no daemon may have logged an exception."""
    sites: list[UdpSite] = []
    with ExitStack() as stack:

        def opened(**settings: Any) -> UdpSite:
            sites.append(UdpSite(stack, folder, **settings))
            return sites[-1]

        yield opened
    for site in sites:
        assert "Traceback" not in site.daemon.stderr, site.daemon.stderr
