"""Looks for problems while `notify` is on, and posts what has changed. While it is off, its task only waits.

In a cluster, each balancer with `notify` follows the incidents of all balancers, and `told_incidents` lets only the
first one tell each of them.

Invariant: only the supervisor in charge posts news, and one message at a time.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from balancer.admin.api import json_response
from balancer.admin.changes import OutOfReachError, RefusedChangeError
from balancer.admin.problems.kinds import BALANCER_NOT_READY, NOTIFY_FAILS, STOPPING, Problem
from balancer.admin.problems.onsets import Onsets, keyed
from balancer.backoff import exponential
from balancer.clock import monotonic
from balancer.config.model import Notify
from balancer.daemon.messages.takeover import Past
from balancer.daemon.notify import message
from balancer.daemon.notify.news import Episode, Episodes, News
from balancer.daemon.notify.services import format_of, service_of
from balancer.daemon.notify.webhook import WebhookError, post
from balancer.daemon.notify.webhook_file import with_url
from balancer.daemon.part import Part, Stage, task
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.races import until_set

if TYPE_CHECKING:  # a balancer without a cluster does not import this module
    from balancer.fleet.parts import ClusterParts

log = get_logger()

LOOK_MIN: Final = 1.0  # seconds between two looks, and so between two messages; Slack allows one per second
LOOK_MAX: Final = 5.0
IDLE_FACTOR: Final = 20  # a look at thousands of failing backends is slow, so the pause is this many times as long
RETRY_FIRST: Final = 2.0
RETRY_MAX: Final = 300.0
GIVE_UP_AFTER: Final = 3600.0
BURST: Final = 10  # messages; after them, one follows every SPACING seconds
SPACING: Final = 60.0
_PER_MESSAGE: Final = 100  # episodes in one message to the successor
_UNTOLD: Final = (NOTIFY_FAILS.name, STOPPING.name)


class Notifier(Part):
    """`survey()` returns the problems as the status lists them, and updates `onsets`."""

    def __init__(
        self, survey: Callable[[], Awaitable[list[Problem]]], onsets: Onsets, cluster: ClusterParts | None
    ) -> None:
        self._survey = survey
        self._onsets = onsets
        self._cluster = cluster
        self._settings: Notify | None = None
        self._changed = asyncio.Event()
        self._episodes = Episodes()
        self._sending: News | None = None
        self._has_successor = False
        self._error = ""  # of the last message
        self._failures = 0  # in a row, with the present news
        self._failing_since = 0.0
        self._retry_at = 0.0
        self._spent_until = 0.0  # each message moves this time on by SPACING
        self.paths = {"/api/v1/notify/test": {"POST": self._test}}

    def configure(self, settings: Notify | None) -> None:
        if settings == self._settings:
            return
        self._settings = settings
        self._note_success()
        if settings is None:
            self._episodes = Episodes()
        else:
            self._episodes.after = settings.after
            if self._cluster is not None:
                self._cluster.told.follow(self._close)
        self._changed.set()

    def _close(self, told: Collection[str]) -> None:
        self._episodes.close(told)

    def problems(self) -> list[Problem]:
        return [NOTIFY_FAILS.problem(self._error)] if self._error else []

    @task(Stage.SERVING, "notify")
    async def run(self) -> None:
        while not self._has_successor:
            self._changed.clear()
            pause = None if self._settings is None else await self._look(self._settings)
            await until_set(self._changed, pause)

    async def _look(self, settings: Notify) -> float:
        """Return the seconds until the next look."""
        if not settings.url:
            await self._read_url(settings)
            return LOOK_MIN
        began = monotonic()
        listed = await self._survey()
        now = monotonic()
        if settings is self._settings and not self._has_successor:
            may_post = now >= max(self._retry_at, self._spent_until - (BURST - 1) * SPACING)
            if self._cluster is not None:
                await self._look_in_cluster(self._cluster, settings, listed, now, may_post=may_post)
            else:
                self._episodes.observe(keyed(filter(_is_news, listed)), self._onsets.current, now)
                if (news := self._episodes.news(now)) is not None and may_post:
                    await self._tell(settings, news)
        usual = min(max(settings.after / 10, LOOK_MIN), LOOK_MAX)
        return max(usual, min(IDLE_FACTOR * (now - began), 2 * LOOK_MAX))

    async def _read_url(self, settings: Notify) -> None:
        """The daemon has started without `url_file`."""
        try:
            complete = await asyncio.to_thread(with_url, settings)
        except ValueError as error:
            if settings is self._settings:
                self._note_error(WebhookError(str(error)))
        else:
            if settings is self._settings:
                self.configure(complete)

    async def _look_in_cluster(
        self, cluster: ClusterParts, settings: Notify, listed: list[Problem], now: float, *, may_post: bool
    ) -> None:
        episodes, told = self._episodes, cluster.told
        sight = cluster.problems.sight(listed, self._onsets.problems)
        unknown = [key for key, each in episodes.by_key.items() if sight.is_partial and not each.is_own]
        incidents = {key: problem for key, problem in sight.listed.items() if _is_news(problem)}
        episodes.observe(incidents.items(), {*sight.present, *unknown}, now)
        for key in incidents:
            episodes.by_key[key].is_own = key in sight.own
        episodes.adopt(told.open(), now)
        if not ((episodes.news(now) is not None and may_post) or told.needs_turn):
            return
        async with told.turn():
            if settings is self._settings and not self._has_successor and may_post:
                episodes.adopt(told.open(), now)
                if (news := episodes.news(now)) is not None:
                    await self._tell(settings, news)

    async def _tell(self, settings: Notify, news: News) -> None:
        self._sending = news
        body = message.about(socket.gethostname(), news.began.values(), news.ended.values(), format_of(settings))
        try:
            await post(settings, body)
        except WebhookError as error:
            if settings is self._settings:
                self._plan_retry(error, news)
            return
        finally:
            self._sending = None
        log.info(events.NOTIFY_SENT, began=len(news.began), ended=len(news.ended))
        self._episodes.settle(news)
        if self._cluster is not None:
            self._cluster.told.note(news.began, news.ended)
        self._spent_until = max(self._spent_until, monotonic()) + SPACING
        self._note_success()

    def _plan_retry(self, error: WebhookError, news: News) -> None:
        now = monotonic()
        self._note_error(error)
        if not self._failures:
            self._failing_since = now
        pause = max(exponential(RETRY_FIRST, RETRY_MAX, self._failures), min(error.retry_after, GIVE_UP_AFTER))
        self._retry_at = now + pause
        self._failures += 1
        if now >= self._failing_since + GIVE_UP_AFTER:
            log.error(events.NOTIFY_GAVE_UP, began=len(news.began), ended=len(news.ended))
            self._episodes.settle(news)
            self._failures = 0

    def _note_error(self, error: WebhookError) -> None:
        if not self._error:
            log.warning(events.NOTIFY_FAILED, error=str(error))
        self._error = str(error)

    def _note_success(self) -> None:
        self._error = ""
        self._failures = 0
        self._retry_at = 0.0

    async def _test(self, _request: Request) -> Response:
        settings = self._settings
        if settings is None:
            raise RefusedChangeError(
                'the configuration in use has no `notify`; add notify: "${CHAT_WEBHOOK}", and reload'
            )
        if not settings.url:
            raise OutOfReachError(self._error or f"{settings.url_file} has not been read yet; try again")
        form = format_of(settings)
        try:
            await post(settings, message.for_test(socket.gethostname(), form))
        except WebhookError as error:
            if settings is self._settings:
                self._note_error(error)
            raise OutOfReachError(str(error)) from None
        self._note_success()
        if form != "teams" and service_of(settings.url) == "teams":
            raise RefusedChangeError(
                f"the message was sent, but Teams does not show the format {form}; "
                "remove `notify.format`, unless a workflow of your own reads the message"
            )
        return json_response({"sent": True, "format": form})

    # ---- upgrades

    def hand_over(self) -> Iterator[Past]:
        """Stop posting, and yield the episodes for the successor."""
        self._has_successor = True
        if self._sending is not None and not self._error:  # a receiver that works has it, even if it has not answered
            self._episodes.settle(self._sending)
        episodes = list(self._episodes.by_key.items())
        for first in range(0, len(episodes), _PER_MESSAGE):
            yield Past(episodes=msgspec.msgpack.encode(dict(episodes[first : first + _PER_MESSAGE])))

    def inherit(self, past: Past) -> None:
        if past.episodes and self._settings is not None:
            episodes = msgspec.msgpack.decode(past.episodes, type=dict[str, Episode])
            self._episodes.inherit(episodes, monotonic())


def _is_news(problem: Problem) -> bool:
    is_stopping = problem.kind == BALANCER_NOT_READY.name and problem.reason == "draining"
    return problem.kind not in _UNTOLD and not is_stopping
