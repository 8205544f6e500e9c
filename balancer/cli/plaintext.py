"""The option --plaintext, without which no command sends a secret to another machine unencrypted."""

from collections.abc import Callable
from typing import Any, Final

import click

PLAINTEXT: Final = "BALANCER_PLAINTEXT"
IN_PLAIN_TEXT: Final = (
    "the command would send {what} in plain text to {url}, so it has sent nothing. Use https:// with the files of "
    f"`balancer cluster credentials`, or an SSH tunnel. If you trust the network, add --plaintext, or set {PLAINTEXT}=1"
)


def plaintext_option[F: Callable[..., Any]](function: F) -> F:
    return click.option(
        "--plaintext", is_flag=True, envvar=PLAINTEXT, hidden=True, expose_value=False, callback=_remember_plaintext
    )(function)


def allows_plaintext(context: click.Context) -> bool:
    return bool(context.meta.get(PLAINTEXT))


def _remember_plaintext(context: click.Context, _parameter: click.Parameter, value: bool) -> None:
    if value:
        context.meta[PLAINTEXT] = True
