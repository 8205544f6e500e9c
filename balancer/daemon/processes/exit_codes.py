"""The exit codes of the daemon, and the error that ends it with one of them."""

from balancer.errors import BalancerError

OK, BAD_CONFIGURATION, CANNOT_BIND, CRASHED = range(4)


class UnableError(BalancerError):
    """The daemon cannot serve, and exits with `code`.

    If `verbatim` is true, the message is printed without the prefix "balancer:".
    """

    def __init__(self, why: object, code: int, *, verbatim: bool = False) -> None:
        super().__init__(str(why))
        self.code = code
        self.verbatim = verbatim
