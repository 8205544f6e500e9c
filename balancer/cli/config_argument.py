"""The argument CONFIG of `run` and `check`."""

import os

import click

_DEFAULT = "balancer.yaml"


def _or_default(context: click.Context, _parameter: click.Parameter, path: str | None) -> str:
    if path is not None:
        return path
    if os.path.lexists(_DEFAULT) or context.resilient_parsing:
        return _DEFAULT
    advice = f"name a file, or begin with: balancer example minimal > {_DEFAULT}"
    if os.path.exists("balancer.yml"):
        advice = f"rename balancer.yml, or write: balancer {context.info_name} balancer.yml"
    raise click.UsageError(f"this folder has no {_DEFAULT}; {advice}")


config_argument = click.argument("config", required=False, callback=_or_default)
