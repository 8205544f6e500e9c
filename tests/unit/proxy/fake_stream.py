"""A stream to a backend that drops the request. The test reports its events."""

from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import BackendStream, ResponseReceiver
from balancer.transport.scheduling.timers import TimerWheel


class FakeStream(BackendStream):
    def __init__(self) -> None:
        super().__init__(TimerWheel())

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        self.receiver = receiver

    def send_data(self, content: bytes) -> None:
        pass

    def send_end(self, content: bytes, trailers: bytes) -> None:
        pass

    def release(self, now: float) -> None:
        self.cancel()

    def cancel(self) -> None:
        self.receiver, self.closed = None, True
