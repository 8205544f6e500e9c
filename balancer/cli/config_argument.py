"""The argument CONFIG of `run` and `check`."""

import os

import click

_DEFAULT = "balancer.yaml"


def _or_default(context: click.Context, _parameter: click.Parameter, path: str | None) -> str:
    if path is not None:
        return path
    if not os.path.lexists(_DEFAULT) and not context.resilient_parsing:
        raise click.UsageError(
            f"this folder has no {_DEFAULT}; name a file, or begin with: balancer example minimal > {_DEFAULT}"
        )
    return _DEFAULT


config_argument = click.argument("config", required=False, callback=_or_default)
