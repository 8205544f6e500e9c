"""The pool `app` of a virtual daemon, as its clients and its operator see it. Its backends are named a, b, c, ..."""

from collections.abc import Callable
from itertools import count
from string import ascii_lowercase
from typing import Any

from balancer.proxy.upstream import outcome_reports
from tests.support.daemons.scripted import Message
from tests.support.virtual.backends import Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon

_AS_LETTERS = str.maketrans("0123456789", "abcdefghij")  # paths that differ only in digits are one page


class Site:
    """Starts the daemon with `size` backends, which answer with their names.

    `pool`, `route` and `each` are further YAML keys of the pool, its route and each backend. With `backup`, the last
    backend is one. The pool `sorry` can be the route's fallback.
    """

    def __init__(self, virtual: VirtualDaemon, size: int, pool: str = "", **options: Any) -> None:
        self.virtual = virtual
        self.backends: list[Backend] = []
        self.sorry = virtual.backend("10.0.1.1:80")
        self.sorry.reply = Reply(body=b"sorry")
        self._pages = count()
        virtual.start(self._file(size, pool, **options))

    def reload(self, size: int, pool: str = "", **options: Any) -> None:
        self.virtual.reload(self._file(size, pool, **options))

    def _file(
        self, size: int, pool: str, *, route: str = "", each: str = "", backup: bool = False, workers: int = 1
    ) -> str:
        while len(self.backends) < size:
            self.backends.append(self.virtual.backend(f"10.0.0.{len(self.backends) + 1}:80"))
            self.repair(self.backends[-1])
        entries = [f"name: {self.name(one)}, address: {one.address}" for one in self.backends[:size]]
        if backup:
            entries[-1] += ", backup: true"
        backends = ", ".join(f"{{{entry}, {each}}}" for entry in entries)
        return f"""
            workers: {workers}
            listeners: {{web: {{bind: 127.0.0.1:8080, trusted_proxies: [127.0.0.1]}}}}
            routes: [{{name: all, pool: app, {route}}}]
            pools:
              app: {{backends: [{backends}], {pool}}}
              sorry: {{backends: [{self.sorry.address}], host: sorry.test}}
        """

    # ---- backends

    def name(self, backend: Backend) -> str:
        return ascii_lowercase[self.backends.index(backend)]

    def repair(self, *backends: Backend) -> None:
        for backend in backends:
            backend.connects, backend.check_reply = "accept", Reply()
            backend.reply = Reply(body=self.name(backend).encode())

    def answer_with(self, reply: Reply, target: str | None = None) -> None:
        """Let all backends give `reply` to `target`, or to every request."""

        def script(usual: Reply) -> Callable[[Message], Reply]:
            return lambda asked: reply if target in (None, asked.target) else usual

        for backend in self.backends:
            backend.reply = script(Reply(body=self.name(backend).encode()))

    # ---- clients

    def new_page(self) -> str:
        """A URL that no backend answers counts only once against each of them."""
        return f"/page/{next(self._pages)}".translate(_AS_LETTERS)

    def ask(self, target: str = "", *fields: str, **options: Any) -> str:
        """Return the name of the backend that serves a request, or the status of an error. By default, ask for a new
        page.
        """
        response = self.virtual.ask(target or self.new_page(), *fields, **options)
        self.virtual.advance(outcome_reports.EVERY)  # the supervisor learns of a failure before the next request
        return response.body.decode() if response.status == 200 else str(response.status)

    def answers(self, requests: int, target: str = "", *fields: str, **options: Any) -> dict[str, int]:
        """Count the results of `ask`."""
        results = [self.ask(target, *fields, **options) for _ in range(requests)]
        return {result: results.count(result) for result in results}

    def ask_until(self, condition: Callable[[], object], rate: float = 10, **options: Any) -> list[str]:
        """Ask for `rate` new pages per second until `condition` holds. Return the results."""
        results: list[str] = []
        while not condition():
            assert len(results) < 300, f"the condition does not hold after {results}"
            results.append(self.ask(**options))
            self.virtual.advance(1 / rate)
        return results

    # ---- the operator

    def up(self) -> str:
        """Return the names of the backends that are neither ejected nor unhealthy."""
        samples = self.virtual.samples("balancer_backend_up", pool="app")
        return "".join(sorted(labels["backend"] for labels, value in samples if value))

    def change(self, name: str, *, error: int = 0, **change: object) -> Any:
        return self.virtual.admin(f"/api/v1/pools/app/backends/{name}", "PATCH", change, error=error)
