"""The clients, and their verdicts. The run repeats the `step` of each one in a thread of its own."""

import ssl
import threading
import time
from random import Random
from typing import Any

import httpx

from balancer.client import CoordinationError, blocking
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, Balancer
from tests.integration.operations.mixed_cluster.cluster_site import PHOTO, Site
from tests.integration.operations.mixed_cluster.journal import Journal, Violation
from tests.support.daemons.usual_site import PAGE, SHOP

LOCK_TTL = 5
_WITNESS_PAGES = (
    ("GET", "/items/{}", PAGE),
    ("GET", "/api/items?page={}", PAGE),
    ("GET", "/assets/{}.css", PAGE),
    ("GET", "/cache/photo.jpg?size={}", PHOTO),
    ("GET", "/pool/photo.jpg", PHOTO),
    ("GET", "/files/photo.jpg", PHOTO),
    ("POST", "/order", b"ordered"),
)


class Browser:
    """Keeps cookies and connections. `port` and `opened` describe its newest connection."""

    def __init__(self, *, http2: bool = False) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        self.client = httpx.Client(verify=tls, http2=http2, timeout=PATIENCE)
        self.port = 0
        self.opened = 0.0

    def ask(
        self, balancer: Balancer, method: str, target: str, *, stream: bool = False, **fields: str
    ) -> httpx.Response:
        request = self.client.build_request(
            method,
            f"https://127.0.0.1:{balancer.port}{target}",
            headers={"Host": SHOP, **fields},
            content=b"item=7" if method == "POST" else None,
            extensions={"trace": self._trace},
        )
        return self.client.send(request, stream=stream)

    def _trace(self, event: str, details: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.started":
            self.port = 0
            self.opened = time.monotonic()
        elif event == "connection.connect_tcp.complete":
            self.port = details["return_value"].get_extra_info("client_addr")[1]

    def close(self) -> None:
        self.client.close()


class Witness(Browser):
    """Visits the untouched pool at one balancer. Only the kill of its worker or keeper may cost it a request."""

    name = "witness"

    def __init__(self, site: Site, balancer: Balancer, rng: Random, *, http2: bool) -> None:
        super().__init__(http2=http2)
        self._journal = site.journal
        self._hosts = site.hosts
        self._balancer = balancer
        self._rng = rng
        self._http2 = http2

    def step(self) -> None:
        method, pattern, expected = self._rng.choice(_WITNESS_PAGES)
        target = pattern.format(self._rng.randrange(10))
        fields = {"Host": self._rng.choice(self._hosts)}
        if not self._http2 and self._rng.random() < 0.3:
            fields["Connection"] = "close"
        request = f"{self._balancer.name}: {method} {target} over HTTP/{2 if self._http2 else 1}"
        sent = time.monotonic()
        try:
            response = self.ask(self._balancer, method, target, **fields)
        except httpx.TransportError as error:
            self._judge_loss(f"{request} from port {self.port}: {error!r}", sent)
            return
        if (response.status_code, response.content) == (200, expected):
            self._journal.count("witness: served")
        else:
            self._journal.report(Violation.LOST_REQUEST, f"{request}: {response.status_code} {response.content[:200]}")

    def _judge_loss(self, text: str, sent: float) -> None:
        if self._balancer.was_down_since(sent):
            self._journal.count(f"{self.name}: lost with a killed keeper")
        elif role := self._balancer.killed_with(self.port, self.opened):
            self._journal.count(f"{self.name}: lost with a killed {role}")
        else:
            self._journal.report(Violation.LOST_REQUEST, f"{text} after {time.monotonic() - sent:.1f} s")


class User(Browser):
    """Logs in at the shop, and asks any balancer for each page. It accepts errors, but no needless logout."""

    def __init__(self, site: Site, rng: Random) -> None:
        super().__init__()
        self.home = ""  # the instance of the server that has its session
        self._site = site
        self._journal = site.journal
        self._rng = rng
        self._logged_in_at = 0.0
        self._pages_left = 0

    def step(self) -> None:
        balancer = self._rng.choice(self._site.balancers)
        try:
            if self.home and self._pages_left:
                self._open_page(balancer)
            else:
                self._log_in(balancer)
        except httpx.TransportError:
            self._journal.count("shop: no response")

    def _log_in(self, balancer: Balancer) -> None:
        self.home = ""
        self.client.cookies.clear()
        response = self.ask(balancer, "POST", "/shop/login")
        if response.status_code != 200:
            return
        # A balancer cannot know names that its file does not have yet. Older sessions go on during a rename.
        with self._site.renaming:
            self.home = response.text
        self._logged_in_at = time.monotonic()
        self._pages_left = self._rng.choice([20, 20, 100, 1000])
        self._journal.count("shop: logins")

    def _open_page(self, balancer: Balancer) -> None:
        [page] = self._rng.choices(["cart", "orders", "profile", "report", "broken"], [20, 15, 12, 2, 1])
        method = "POST" if page == "cart" else "GET"
        response = self.ask(balancer, method, f"/shop/account/{page}")
        self._journal.count(f"shop: status {response.status_code}")
        self._pages_left -= 1
        server = self._site.shop_fleet.find(self.home)
        if server and server.is_retiring:
            self._pages_left = min(self._pages_left, 20)
        if response.status_code != 401:
            return
        if server:
            age = time.monotonic() - self._logged_in_at
            text = f"{balancer.name} sent a session of {self.home}, {age:.0f} s old, to {response.text}"
            self._journal.report(Violation.LOGOUT, f"{text}: {response.elapsed}, {dict(response.headers)}")
        else:
            self._journal.count("shop: logouts after the end of a server")
        self.home = ""


class Searcher(Browser):
    """Gives the search its steady traffic, and so a past with errors."""

    def __init__(self, site: Site, rng: Random) -> None:
        super().__init__()
        self._site = site
        self._rng = rng

    def step(self) -> None:
        [page] = self._rng.choices(["items", "brands", "partners", "broken"], [25, 15, 9, 1])
        method = self._rng.choice(["GET", "GET", "POST"])
        self.client.cookies.clear()
        try:
            response = self.ask(self._rng.choice(self._site.balancers), method, f"/search/{page}")
        except httpx.TransportError:
            self._site.journal.count("search: no response")
        else:
            self._site.journal.count(f"search: status {response.status_code}")


class Resource:
    """What a lock protects. A program uses it for as long as its grant says `held`."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._grants: list[blocking.Grant] = []
        self._highest_token = 0
        self._lock = threading.Lock()

    def enter(self, grant: blocking.Grant) -> None:
        with self._lock:
            others = [other.token for other in self._grants if other.held]
            if others and grant.held:
                self._journal.report(Violation.TWO_HOLDERS, f"token {grant.token} came while {others} is still held")
            elif grant.token <= self._highest_token and grant.held:
                self._journal.report(Violation.TWO_HOLDERS, f"token {grant.token} came after {self._highest_token}")
            self._grants.append(grant)
            self._highest_token = max(self._highest_token, grant.token)

    def leave(self, grant: blocking.Grant) -> None:
        with self._lock:
            self._grants.remove(grant)


class Locker:
    """Takes turns with others at a lock. Some turns are longer than the TTL, and so need renewals."""

    def __init__(self, journal: Journal, members: list[Balancer], resource: Resource, rng: Random) -> None:
        self.lock_name = "stock"
        self.turn_seconds = 0.4
        self._journal = journal
        self._resource = resource
        self._rng = rng
        self._client = blocking.Coordination([f"http://127.0.0.1:{member.client_port}" for member in members])

    def step(self) -> None:
        seconds = 1.5 * LOCK_TTL if self._rng.random() < 0.03 else self.turn_seconds
        try:
            with self._client.lock(self.lock_name, ttl=LOCK_TTL, timeout=PATIENCE, interrupt=False) as grant:
                self._resource.enter(grant)
                self._journal.count("locks: grants")
                time.sleep(seconds)
                self._resource.leave(grant)
        except CoordinationError as error:
            self._journal.count(f"locks: {type(error).__name__}")

    def close(self) -> None:
        self._client.close()
