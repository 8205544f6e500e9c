"""A balancer with automatic certificates, for tests. Its workers and its certificate process are fakes."""

import asyncio
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, cast

from balancer.admin.changes import ReloadResult
from balancer.config.load import load
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.acme.certificate_process import Publish
from balancer.daemon.acme.messages import (
    Account,
    Advice,
    Answer,
    Challenge,
    Failed,
    Issued,
    Made,
    MakePlaceholder,
    Order,
    Question,
    Seal,
    Unseal,
)
from balancer.daemon.messages.worker import ChallengeAnswers, Done, Message
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry.aggregate import Aggregate
from tests.support.network.certificates import Pair

if TYPE_CHECKING:
    from balancer.fleet.parts import ClusterParts

ANSWER = "answer." + "x" * 43


class OneWorker:
    """Stands for all workers, and also for the only one of them. `known` has its answers to challenges, by token."""

    slots = (0,)

    def __init__(self) -> None:
        self.known: dict[str, str] = {}

    def is_up(self, slot: int) -> bool:
        return True

    def ready(self) -> list[OneWorker]:
        return [self]

    living = ready

    def send(self, message: Message) -> None:
        assert isinstance(message, ChallengeAnswers)
        self.known = message.http

    async def request(self, message: Message, *, timeout: float) -> Message:
        self.send(message)
        return Done()


class Scene:
    """A balancer and its authority, which answers each order with the next item of `answers`."""

    def __init__(
        self,
        folder: Path,
        *answers: Pair | Failed,
        hosts: str = "a.com",
        more: str = "",
        parts: ClusterParts | None = None,
    ) -> None:
        self.folder = folder
        text = f"""
listeners:
  http: {{bind: "127.0.0.1:80", redirect_to_https: true}}
  web: {{bind: "127.0.0.1:443", tls: {{acme: {{agree_to_terms: true, hosts: [{hosts}], storage: {folder}{more}}}}}}}
routes: [{{name: all, respond: {{status: 204}}}}]
"""
        if parts is not None:
            text += "coordination: {etcd: {endpoints: ['http://127.0.0.1:1']}}\n"
        self.file = load(text.encode(), "f", {}).config
        self.answers = [*answers]
        self.asked: list[Order] = []
        self.workers = OneWorker()
        self.counted = Aggregate()
        self.config = self.file
        self.used = asyncio.Event()
        self.certificates = AutomaticCertificates(
            cast(Workers, self.workers), self.counted, Random(1), self.reapply, parts
        )
        cast(Any, self.certificates._process).ask = cast(Any, self.certificates._placeholders).ask = self.ask

    async def ask(self, question: Question, publish: Publish | None = None) -> Answer:
        if isinstance(question, MakePlaceholder):
            return Made("placeholder")
        if isinstance(question, Seal | Unseal):
            return Made(question.text[::-1])
        if not isinstance(question, Order):
            return Advice(0.0, 0.0)
        self.asked.append(question)
        assert publish is not None
        await publish(Challenge("http", "token", ANSWER))
        assert self.workers.known == {"token": ANSWER}
        answer = self.answers.pop(0)
        if isinstance(answer, Failed):
            return answer
        return Issued(answer.cert.decode(), answer.key.decode(), Account("key", "https://authority.test/1"))

    async def reapply(self) -> ReloadResult:
        self.config = await self.certificates.expand(self.file)
        self.certificates.use(self.config)
        self.used.set()
        return ReloadResult(True, 1, [], [])

    @property
    def shown(self) -> list[str]:
        """The names of the certificate files that workers get."""
        return [Path(path).name for path in self.certificates.files(self.config)]
