"""The base class of our exceptions, without the daemon's table of outcomes."""


class BalancerError(Exception):
    pass
