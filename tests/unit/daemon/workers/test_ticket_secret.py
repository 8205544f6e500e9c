"""All workers get the same secret for session tickets, also those that start later."""

import asyncio

import pytest

from balancer.daemon.messages.worker import Message, SessionTickets
from balancer.daemon.workers import ticket_secret
from balancer.daemon.workers.ticket_secret import SharedTicketSecret

PATIENCE = 10.0


class FakeWorker:
    def __init__(self) -> None:
        self.told: list[Message] = []
        self.twice = asyncio.Event()

    def send(self, message: Message) -> None:
        self.told.append(message)
        if len(self.told) == 2:
            self.twice.set()


def test_all_workers_get_each_new_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    async def follow() -> None:
        workers = [FakeWorker(), FakeWorker()]
        secret = SharedTicketSecret(lambda: workers)
        first = secret.message
        running = asyncio.create_task(secret.run())
        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(*(worker.twice.wait() for worker in workers))
        running.cancel()
        assert workers[0].told[:2] == workers[1].told[:2]
        values = [message.secret for message in (first, *workers[0].told) if isinstance(message, SessionTickets)]
        assert len(set(values)) == len(values) >= 3
        assert {len(value) for value in values} == {32}
        assert secret.message == workers[0].told[-1]

    monkeypatch.setattr(ticket_secret, "LIFETIME", 0.001)
    monkeypatch.setattr(ticket_secret, "_LOOK_EVERY", 0.001)
    asyncio.run(follow())


def test_workers_get_the_secret_of_the_previous_daemon() -> None:
    worker = FakeWorker()
    secret = SharedTicketSecret(lambda: [worker])
    secret.inherit(b"before", 5.0)
    assert (secret.message, secret.since, worker.told) == (SessionTickets(b"before"), 5.0, [SessionTickets(b"before")])
