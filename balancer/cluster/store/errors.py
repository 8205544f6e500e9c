"""Errors of the coordination service, with the status codes of gRPC."""

import enum

from balancer.errors import BalancerError


class Code(enum.IntEnum):
    """The gRPC status codes that the service uses."""

    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class CoordinationError(BalancerError):
    """The request failed.

    If the code is UNAVAILABLE or DEADLINE_EXCEEDED, the request may have been executed anyway. With any other code, the
    request was not executed.
    """

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    def __reduce__(self) -> tuple[object, ...]:
        """By default, pickle would call the class with `args`, but each subclass has its own parameters."""
        return _without_init, (type(self), self.args), vars(self)


def _without_init(kind: type[CoordinationError], args: tuple[object, ...]) -> CoordinationError:
    return kind.__new__(kind, *args)
