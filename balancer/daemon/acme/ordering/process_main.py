"""The certificate process: answers the questions of the supervisor, one after the other.

This process runs as the daemon's user and writes no files. The supervisor cannot do this work itself, because the
libraries make blocking calls. If the input of this process ends, the supervisor has ended. This process then exits at
once, even during an order.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import BinaryIO

import msgspec

from balancer.daemon.acme.messages import (
    Answer,
    Challenge,
    Failed,
    Made,
    MakePlaceholder,
    Order,
    Question,
    Seal,
    Unseal,
    WhenToRenew,
)

_QUESTION: msgspec.json.Decoder[Question] = msgspec.json.Decoder(Question)


def _answer(question: Question, publish: Callable[[Challenge], None]) -> Answer:
    """Answer one question. The libraries are loaded only for the questions that need them."""
    from balancer.daemon.acme.ordering import keys

    match question:
        case MakePlaceholder():
            return Made(keys.placeholder())
        case Seal(secret, purpose, text):
            return Made(keys.seal(secret, purpose, text))
        case Unseal(secret, purpose, text):
            try:
                return Made(keys.unseal(secret, purpose, text))
            except ValueError as error:
                return Failed(str(error))
        case Order() | WhenToRenew():
            from balancer.daemon.acme.ordering import orders

            if isinstance(question, Order):
                return orders.order(question, publish)
            return orders.when_to_renew(question)


def _read(questions: BinaryIO, lines: SimpleQueue[bytes]) -> None:
    with suppress(OSError):  # the input is a socket, which is reset if the supervisor ends with an unread answer
        for line in questions:
            lines.put(line)
    os._exit(0)


def main() -> None:
    """Answer questions until the input ends. Signals of a terminal are ignored."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "wb", buffering=0)
    # If a library prints something, the text must not get into the answers. So it goes to standard error.
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    lines: SimpleQueue[bytes] = SimpleQueue()
    # The thread reads from a copy of standard input. If it read from `sys.stdin`, Python would abort when this process
    # ends with an error.
    questions = os.fdopen(os.dup(sys.stdin.fileno()), "rb")
    threading.Thread(target=_read, args=(questions, lines), daemon=True).start()

    def publish(challenge: Challenge) -> None:
        answers.write(msgspec.json.encode(challenge) + b"\n")
        lines.get()

    while True:
        answers.write(msgspec.json.encode(_answer(_QUESTION.decode(lines.get()), publish)) + b"\n")
