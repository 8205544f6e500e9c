"""The parts of a supervisor."""

from balancer.errors import BalancerError


class NotUsableError(BalancerError):
    """The configuration is refused. If `passing` is true, the problem may be temporary, and a retry may succeed."""

    def __init__(self, *problems: str, passing: bool = False) -> None:
        super().__init__("\n".join(problems))
        self.problems = list(problems)
        self.passing = passing
