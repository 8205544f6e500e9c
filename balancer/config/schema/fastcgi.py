"""The schema of the settings for FastCGI backends."""

import re
from typing import Annotated, ClassVar

from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Text, of
from balancer.config.schema.scalars import is_on, shown

_is_name = re.compile(r"[A-Za-z_][A-Za-z0-9_]*").fullmatch


def _folder(text: str) -> str:
    if is_on(text):
        raise ValueError(f"{shown(text)} is no folder; write {{}}, or the folder of the scripts such as /var/www/html")
    if not text.startswith("/"):
        raise ValueError(f"{shown(text)} is relative, but PHP needs the whole path; write, for example, /var/www/html")
    return text


def _param(text: str) -> str:
    if not _is_name(text):
        raise ValueError(f"{shown(text)} is not the name of a parameter; write, for example, APP_ENV")
    return text


class FastCgi(Base):
    """Speak FastCGI with the backends, such as php-fpm. A single value is the directory of the scripts."""

    short: ClassVar[str] = "root"

    root: Annotated[str, of("folder", _folder)] | None = key(
        None,
        description="Directory of the scripts on the machine of the backends. Unset: the directory of the route's "
        "`files`.",
        example="/var/www/html",
    )
    index: Text = key(
        "index.php",
        description="Script for paths that name no script. index.php: the usual entry of PHP applications.",
    )
    params: dict[Annotated[str, of("parameter", _param)], Text] = key(
        dict,
        description="More parameters for the scripts, such as APP_ENV. They replace the usual ones "
        "(see docs/how-to/php.md), "
        "and can contain values of the request, such as {client}. Empty: none.",
    )
