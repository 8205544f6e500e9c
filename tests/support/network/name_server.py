"""Stands in for the system's resolver: `known` has what each name means, and `asked` what was looked up."""

import asyncio

from balancer.daemon.sources.names.known_name import Answer
from balancer.daemon.sources.names.look_up import Questions


class Resolver:
    """A name that is not in `known` has no address. One that is in `silent` is not answered until `go` is set."""

    def __init__(self, **known: list[str]) -> None:
        self.known = known
        self.failing: set[str] = set()
        self.silent: set[str] = set()
        self.go = asyncio.Event()
        self.asked: list[str] = []

    async def __call__(self, questions: Questions) -> dict[str, Answer]:
        """What a look-up returns."""
        return {host: await self._answer(host) for host in questions}

    async def _answer(self, host: str) -> Answer:
        self.asked.append(host)
        if host in self.silent:
            await self.go.wait()
        if host in self.failing:
            return Answer(error="no name server", failed=True)
        found = tuple(self.known.get(host, ()))
        return Answer(found, "" if found else "no such name")
