"""`balancer maintenance`. Its code is in `balancer.cli.block`, but the table of commands needs a module for it."""

from balancer.cli.block import maintenance as command

__all__ = ["command"]
