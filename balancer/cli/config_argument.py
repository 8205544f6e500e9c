"""The argument CONFIG of `run` and `check`."""

import os

import click

DEFAULT_FILE = "balancer.yaml"


def _or_default(context: click.Context, _parameter: click.Parameter, path: str | None) -> str:
    if path is not None:
        return path
    if os.path.lexists(DEFAULT_FILE) or context.resilient_parsing:
        return DEFAULT_FILE
    advice = f"name a file, or begin with: balancer example minimal > {DEFAULT_FILE}"
    if os.path.exists("balancer.yml"):
        advice = f"rename balancer.yml, or write: balancer {context.info_name} balancer.yml"
    raise click.UsageError(f"this folder has no {DEFAULT_FILE}; {advice}")


config_argument = click.argument("config", required=False, callback=_or_default)
