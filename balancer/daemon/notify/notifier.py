"""Looks for problems while `notify` is on, and posts what has changed. While it is off, its task only waits.

Invariant: only the supervisor in charge posts news, and one message at a time.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import msgspec

from balancer.admin.api import Paths, json_response
from balancer.admin.changes import OutOfReachError, RefusedChangeError
from balancer.admin.problems.kinds import NOTIFY_FAILS, STOPPING, Problem
from balancer.admin.problems.onsets import Onsets, keyed
from balancer.backoff import exponential
from balancer.clock import monotonic
from balancer.config.model import Notify
from balancer.daemon.handover.takeover_messages import Past
from balancer.daemon.notify import message
from balancer.daemon.notify.news import Episode, Episodes, News
from balancer.daemon.notify.services import format_of, service_of
from balancer.daemon.notify.webhook import WebhookError, post
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response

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


class Notifier:
    """`survey()` returns the problems as the status lists them, and updates `onsets`. `paths` are for the admin API."""

    def __init__(self, survey: Callable[[], Awaitable[list[Problem]]], onsets: Onsets) -> None:
        self._survey = survey
        self._onsets = onsets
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
        self.paths: Paths = {"/api/v1/notify/test": {"POST": self._test}}

    def configure(self, settings: Notify | None) -> None:
        if settings == self._settings:
            return
        self._settings = settings
        self._note_success()
        if settings is None:
            self._episodes = Episodes()
        else:
            self._episodes.after = settings.after
        self._changed.set()

    def problems(self) -> list[Problem]:
        return [NOTIFY_FAILS.problem(self._error)] if self._error else []

    async def run(self) -> None:
        while not self._has_successor:
            self._changed.clear()
            pause = None if self._settings is None else await self._look(self._settings)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._changed.wait()

    async def _look(self, settings: Notify) -> float:
        """Return the seconds until the next look."""
        began = monotonic()
        listed = [problem for problem in await self._survey() if problem.kind not in _UNTOLD]
        now = monotonic()
        if settings is self._settings and not self._has_successor:
            self._episodes.observe(keyed(listed), self._onsets.current, now)
            news = self._episodes.news(now)
            if news is not None and now >= max(self._retry_at, self._spent_until - (BURST - 1) * SPACING):
                await self._tell(settings, news)
        usual = min(max(settings.after / 10, LOOK_MIN), LOOK_MAX)
        return max(usual, min(IDLE_FACTOR * (now - began), 2 * LOOK_MAX))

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
            self._episodes.inherit(msgspec.msgpack.decode(past.episodes, type=dict[str, Episode]), monotonic())
