"""Work that outlives its grant: the block itself, or a thread that it has left behind.

Python does not record who has started a thread. In the main thread, a block has most likely started all that are new.
`interrupt="exit"` must not miss work, so there every thread counts that has begun to run the program's code.
"""

import os
import sys
import threading
import traceback
from types import FrameType

from balancer.client.interruption.body import Body, Stack
from balancer.client.interruption.statement import frames_from
from balancer.client.retries import log

_EXIT_STATUS = 1


class Overrun:
    """Create it where the block is entered."""

    def __init__(self, body: Body, *, exits: bool) -> None:
        self.exits = exits
        self._body = body
        self._earlier: set[int] | None = None
        self._left_behind: set[FrameType] = set()
        if exits:
            self._earlier = set(self._jobs())
        elif threading.current_thread() is threading.main_thread():
            self._earlier = set(sys._current_frames())

    def note_threads(self) -> None:
        """Call this when a lost block ends."""
        if self._earlier is not None:
            own_stack = set(frames_from(sys._getframe()))
            self._left_behind = {job for thread, job in self._jobs().items() if thread not in self._earlier} - own_stack

    def threads(self) -> list[Stack]:
        """Return the stacks of the threads that are still at the job that they had when the block ended."""
        stacks = thread_stacks() if self._left_behind else []
        return [stack for stack in stacks if not self._left_behind.isdisjoint(stack)]

    def report(self, subject: str, stacks: list[Stack]) -> None:
        advice = "the process exits" if self.exits else 'fence this work, or pass interrupt="exit"'
        try:
            text = "\n".join(map(_format, stacks))
            log.error(
                "%s is lost, but work under it goes on, and the next holder may begin; %s\n%s", subject, advice, text
            )
        finally:
            if self.exits:
                os._exit(_EXIT_STATUS)

    def _jobs(self) -> dict[int, FrameType]:
        """Return the outermost frame of the program's code in each thread that has one."""
        tops = sys._current_frames().items()
        return {thread: frame for thread, top in tops for frame in frames_from(top) if frame in self._body.own_code}


def thread_stacks() -> list[Stack]:
    return [list(frames_from(top)) for top in sys._current_frames().values()]


def _format(stack: Stack) -> str:
    lines = traceback.StackSummary.extract((frame, frame.f_lineno) for frame in reversed(stack)).format()
    return "".join(["Stack (most recent call last):\n", *lines]).rstrip()
