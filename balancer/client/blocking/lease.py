"""Leases and registrations for blocking code."""

import atexit
from typing import Self

from balancer.client.blocking.portal import Portal
from balancer.client.lease import Lease as AsyncLease
from balancer.client.registration import Registration as AsyncRegistration
from balancer.client.threads import ThreadEvent


class Lease:
    """A lease that the client renews: `with client.lease(10) as lease: ...`, or `start` and `revoke`."""

    def __init__(self, portal: Portal, lease: AsyncLease) -> None:
        self._portal = portal
        self._lease = lease
        self.lost = self._loss_event()

    @property
    def id(self) -> int:
        return self._lease.id

    @property
    def ttl(self) -> int:
        return self._lease.ttl

    @property
    def held(self) -> bool:
        return self._lease.held

    @property
    def remaining(self) -> float:
        return self._lease.remaining

    @property
    def why(self) -> str:
        return self._lease.why

    @property
    def inherited(self) -> bool:
        return self._lease.inherited

    def start(self) -> Self:
        self._portal.enter(self._lease)
        if self.lost.is_set():  # the event may come from before a fork
            self.lost = self._loss_event()
        return self

    def revoke(self) -> None:
        """Unlike the end of the block, this raises an error if the cluster does not confirm it."""
        try:
            self._portal.call(self._lease.revoke)
        finally:
            self._portal.leave(self._lease)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self._portal.leave(self._lease)

    def _loss_event(self) -> ThreadEvent:
        lost = ThreadEvent()
        self._lease.on_loss(lost.set)
        return lost


class Registration:
    """A key that this process keeps: `with client.register(key, value): ...`, or `start` and `stop`."""

    def __init__(self, portal: Portal, registration: AsyncRegistration) -> None:
        self._portal = portal
        self._registration = registration

    @property
    def registered(self) -> bool:
        return self._registration.registered

    def start(self) -> Self:
        """Keep the key until `stop`, or until this process exits."""
        self._portal.enter(self._registration)
        atexit.register(self.stop)
        return self

    def stop(self) -> None:
        atexit.unregister(self.stop)
        self._portal.leave(self._registration)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()
