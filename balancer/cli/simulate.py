"""`balancer simulate`: replay an access log or a synthetic load with other settings, and compare the results."""

import math
from collections.abc import Callable
from typing import Any

import click

from balancer.config import model
from balancer.config.model import STRATEGY_NAMES, StrategyName
from balancer.config.schema import scalars
from balancer.diagnosis.simulation.what_if import WhatIf, listed
from balancer.errors import BalancerError, ConfigError
lazy from balancer.cli.local_config import read_local_config
lazy from balancer.cli.simulate_output import as_object, print_comparison
lazy from balancer.daemon.loading.config_file import UnusableFileError
lazy from balancer.diagnosis.simulation.access_log import Log
lazy from balancer.diagnosis.simulation.comparison import Comparison
lazy from balancer.diagnosis.simulation.input_file import read_input
lazy from balancer.diagnosis.simulation.load import Load

WEIGHT_MAX = 65535  # as in the configuration
LIMIT_MAX = 1_000_000
WORKERS_MAX = 256


class _Value(click.ParamType):  # type: ignore[type-arg]
    """The value of an option, written as in the configuration. `parse` raises ValueError."""

    name = "value"

    def __init__(self, parse: Callable[[str], Any]) -> None:
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._parse(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def _within(text: str, least: int, most: int) -> int:
    if not least <= (number := scalars.integer(text)) <= most:
        raise ValueError(f"{scalars.shown(text)} is out of range; write {least} to {most}")
    return number


def _weight(text: str) -> tuple[str, int]:
    name, _, weight = text.rpartition("=")
    if not name:
        raise ValueError(f"{scalars.shown(text)} is not a backend with its weight; write, for example, app-1=2")
    return name, _within(weight, 0, WEIGHT_MAX)


def _limit(text: str) -> tuple[str, int | None]:
    name, _, limit = text.rpartition("=")
    return name or "*", None if scalars.is_off(limit) else _within(limit, 1, LIMIT_MAX)


def _seconds(text: str) -> float:
    if not 0.001 <= (seconds := scalars.duration(text)) <= 3600:
        raise ValueError(f"{scalars.shown(text)} is out of range; write 1ms to 1h")
    return seconds


def _hedge(text: str) -> str | float:
    return text if text in ("on", "off") else _seconds(text)


def _factor(text: str) -> float:
    try:
        factor = float(text.removesuffix("x"))
    except ValueError:
        factor = math.nan
    if not 0.001 <= factor <= 1000:
        raise ValueError(f"{scalars.shown(text)} is not a factor from 0.001 to 1000; write, for example, 1.5")
    return factor


@click.command()
@click.argument("file")
@click.option("--config", metavar="FILE", help="Use the settings of a pool in this configuration.")
@click.option("--pool", metavar="NAME", help="The pool, if the log or the configuration has several.")
@click.option(
    "--strategy",
    "strategies",
    multiple=True,
    type=click.Choice(STRATEGY_NAMES),
    help="A strategy to try; repeatable. Default: the most useful ones.",
)
@click.option("--weight", "weights", multiple=True, type=_Value(_weight), metavar="BACKEND=N", help="Repeatable.")
@click.option(
    "--max-connections",
    multiple=True,
    type=_Value(_limit),
    metavar="[BACKEND=]N|off",
    help="Without BACKEND, for all backends; repeatable.",
)
@click.option("--without", multiple=True, metavar="BACKEND", help="Remove a backend; repeatable.")
@click.option("--hedge", type=_Value(_hedge), metavar="on|off|TIME", help="Hedge late requests.")
@click.option("--adaptive-concurrency", type=click.Choice(("on", "off")), help="Limit the pool while it is overloaded.")
@click.option("--rate", type=_Value(_factor), default="1", metavar="FACTOR", help="Multiply the traffic, as in 1.5.")
@click.option("--deadline", type=_Value(_seconds), metavar="TIME", help="Simulated clients leave after this time.")
@click.option("--workers", type=click.IntRange(1, WORKERS_MAX), help="Default: as in the configuration, or 1.")
@click.option("--seed", type=int, default=1, help="Another number gives other random draws.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of tables.")
def command(
    file: str,
    config: str | None,
    pool: str | None,
    strategies: tuple[StrategyName, ...],
    deadline: float | None,
    workers: int | None,
    seed: int,
    as_json: bool,
    **changes: Any,
) -> None:
    """Send the requests of FILE through the balancing code on a virtual clock, and compare the response times. FILE is
    a described load, or an access log of the balancer, nginx, HAProxy, Caddy or Traefik. It may be gzipped,
    and - means stdin. No request is really sent.

    \b
    balancer simulate access.log --config balancer.yaml
    balancer simulate access.log --without app-3 --rate 1.5
    balancer simulate load.yaml --strategy adaptive --hedge on

    BACKEND is a name, or a pattern such as 'app-*'.

    Exit status: 0 the results are printed, 1 a file cannot be used, 2 an option is wrong.
    """
    settings = None if config is None else _settings(config)
    if pool is None and settings is not None and len(settings.pools) == 1:
        pool = settings.pools[0].name
    try:
        traffic = read_input(file, pool, () if settings is None else settings.pools)
        comparison = Comparison(traffic, _configured(settings, pool, traffic), deadline)
        workers = workers or (1 if settings is None else max(settings.workers, 1))
        rows = comparison.rows(strategies, WhatIf(**changes), workers=workers, seed=seed)
    except ConfigError as error:
        raise click.ClickException(f"the load has errors:\n{error}") from None
    except BalancerError as error:
        raise click.ClickException(f"{file}: {error}") from None
    if as_json:
        click.echo(as_object(comparison, rows))
    else:
        print_comparison(comparison, rows)


def _settings(path: str) -> model.Config:
    try:
        return read_local_config(path).config
    except UnusableFileError as error:
        raise click.ClickException(str(error)) from None
    except ConfigError as error:
        errors = "\n".join(str(problem) for problem in error.problems if not problem.warning)
        raise click.ClickException(f"the configuration has errors:\n{errors}") from None


def _configured(settings: model.Config | None, name: str | None, traffic: Load | Log) -> model.Pool | None:
    """Return the pool of the log, or for a described load the pool `name`. Without a configuration, return None."""
    logged: str | None = getattr(traffic, "pool", None)
    if settings is None:
        if name is not None and logged is None:
            raise click.UsageError("a described load has no pools; add --config FILE, or remove --pool")
        return None
    pools = {pool.name: pool for pool in settings.pools}
    name = logged or name
    if name is None or name not in pools:
        problem = "choose a pool with --pool" if name is None else f"there is no pool {scalars.shown(name)}"
        raise click.ClickException(f"{problem}; the configuration has {listed(list(pools)) or 'no pools'}")
    return pools[name]
