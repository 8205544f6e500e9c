"""A UDP relay on loopback for one client. It loses packets, and changes the port that the server sees."""

import math
import select
import socket
import threading
from random import Random
from typing import Self

from tests.support.network.quic_site import bound_socket


class LossyNat:
    """Loses the share `loss` in each direction. After `move_every` bytes, the client's next packet gets a new port, and
    packets to the old port are lost.
    """

    def __init__(self, server: tuple[str, int], loss: float = 0.0, move_every: float = math.inf) -> None:
        self.lost = self.moves = 0
        self._server, self._loss, self._move_every = server, loss, move_every
        self._inner, self._outer = bound_socket(), bound_socket()
        self.port: int = self._inner.getsockname()[1]
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._relay)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()
        self._inner.close()
        self._outer.close()

    def _readable(self) -> list[socket.socket]:
        poll = select.poll()
        poll.register(self._inner, select.POLLIN)
        poll.register(self._outer, select.POLLIN)
        ready = dict(poll.poll(50))
        return [sock for sock in (self._outer, self._inner) if sock.fileno() in ready]

    def _relay(self) -> None:
        rng, passed, client = Random(1), 0, ("", 0)
        while not self._ending.is_set():
            for sock in self._readable():
                packet, sender = sock.recvfrom(2048)
                passed += len(packet)
                if rng.random() < self._loss:
                    self.lost += 1
                elif sock is self._outer:
                    self._inner.sendto(packet, client)
                else:
                    if passed >= (self.moves + 1) * self._move_every:
                        self.moves += 1
                        with self._outer:
                            self._outer = bound_socket()
                    client = sender
                    self._outer.sendto(packet, self._server)
