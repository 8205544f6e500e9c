"""`python -m loadtest`: one subcommand for each measurement. A subcommand's module is imported only when it is used."""

import signal
from importlib import import_module
from types import FrameType
from typing import Any

import click

from loadtest.harness.processes import RunError
from tests.support.running.private_state import private_state

_SECTIONS = {
    "Published figures": {
        "benchmarks": ("benchmarks.command", "Measure all of them, and write docs/benchmarks.md."),
    },
    "Proxy": {
        "cpu": ("proxy.cpu.command", "CPU time per request, beside nginx and HAProxy."),
        "versions": ("proxy.versions", "CPU time per request and memory, beside another version."),
        "instructions": ("proxy.instructions.command", "Instructions per request, beside another version."),
        "latency": ("proxy.latency", "The latency that each proxy adds."),
        "workers": ("proxy.workers", "Whether two workers serve twice the requests of one."),
        "files": ("proxy.files", "CPU time of a file, beside nginx."),
        "cache": ("proxy.cache", "CPU time of a cache hit, beside nginx."),
        "functions": ("proxy.functions", "CPU time of a trivial Python function, in all processes."),
        "logins": ("proxy.logins", "CPU time of a token or a session, and a flood of forged tokens."),
    },
    "Balancing": {
        "uneven": ("balancing.uneven.command", "Latency with slow, full and uneven backends, beside peers."),
        "predictions": ("balancing.predictions", "How well `balancer simulate` predicts `uneven`."),
    },
    "Resilience": {
        "faults": ("resilience.faults", "Failed requests while backends fail, beside peers."),
        "ejection": ("resilience.ejection", "How soon a failing backend gets no more requests."),
        "overload": ("resilience.overload", "Whether retries make an overload worse."),
        "concurrency": ("resilience.concurrency", "What the limit of an overloaded pool wins, in simulations."),
        "fair-queue": ("resilience.fair_queue", "Whether the queue is fair and keeps its order."),
        "floods": ("resilience.floods", "What other clients notice of a flood over HTTP/2."),
        "harm": ("resilience.harm.command", "Simulated sites with troubles, beside models of the peers."),
        "peer-models": ("resilience.harm.validation", "How well these models predict nginx and HAProxy."),
    },
    "Daemon": {
        "reload": ("daemon.reload", "Pauses of a reload, and how soon a new backend is used."),
        "turns": ("daemon.turns.command", "The longest turns of a worker during scrapes and reloads."),
        "changes": ("daemon.changes", "CPU time to add or remove a backend, with 10 and 1,000 pools."),
        "bans": ("daemon.bans", "CPU time of a ban, and instructions of a request, beside 100,000 networks."),
        "large-site": ("daemon.large_site", "Idle time, scrapes and reloads with 1,000 pools, beside HAProxy."),
        "dashboard": ("daemon.dashboard", "CPU time of an open dashboard."),
        "interfaces": ("daemon.interfaces.command", "Time of each feature through each interface, at two sizes."),
    },
    "Cluster": {
        "coordination": ("cluster.coordination", "The cluster beside etcd, and under full load."),
        "grpc-puts": ("cluster.grpc_puts", "Writes over gRPC and their CPU time, beside etcd."),
        "engines": ("cluster.engines", "Paxos beside Raft."),
        "zookeeper": ("cluster.zookeeper", "Handovers of the blocking lock and of kazoo's, beside ZooKeeper."),
        "registration": ("cluster.registration", "How soon a backend that registers gets requests."),
        "floating": ("cluster.floating", "Gaps when the floating address moves, beside keepalived."),
        "deletions": ("cluster.deletions", "How long a large deletion delays other requests."),
        "encrypted-puts": ("cluster.encrypted_puts", "Writes per second with and without TLS."),
    },
    "Microbenchmarks": {
        "picks": ("micro.picks", "CPU time of a pick, for each strategy."),
        "health-checks": ("micro.health_checks", "What checks of 10,000 backends cost the supervisor."),
        "names": ("micro.names", "What looking up 2,000 names costs the supervisor."),
        "scrape": ("micro.scrape", "What a scrape of /metrics costs the supervisor."),
        "long-turns": ("micro.long_turns", "The longest pauses of a member with very many keys."),
    },
}
"""Heading -> subcommand -> the module that defines it as the click command `main`, and its line in the help."""
MODULES = {name: f"loadtest.{module}" for section in _SECTIONS.values() for name, (module, _) in section.items()}
_DEFAULT = "cpu"
_HELP = ["-h", "--help"]


class Measurements(click.Group):
    """The subcommands of `_SECTIONS`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command:
        if cmd_name not in MODULES:
            ctx.fail(f"{cmd_name!r} is not a subcommand. These are: {', '.join(MODULES)}.")
        return import_module(MODULES[cmd_name]).main

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, MODULES))
        for heading, section in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in section.items()])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args or (args[0].startswith("-") and args[0] not in _HELP):
            args = [_DEFAULT, *args]
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except RunError as why:
            raise click.ClickException(str(why)) from why


@click.group(
    cls=Measurements, subcommand_metavar="[SUBCOMMAND] [ARGS]...", context_settings={"help_option_names": _HELP}
)
def main() -> None:
    """Measure the balancer. Without a subcommand, `cpu` runs and gets the options.

    `python -m loadtest SUBCOMMAND --help` explains a measurement. loadtest/README.md lists the programs that they need.
    """


def _stop(signum: int, _frame: FrameType | None) -> None:
    """SIGTERM ends us as Ctrl-C does: through every `finally` that ends a child."""
    raise KeyboardInterrupt(signum)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, _stop)
    with private_state():
        main(prog_name="python -m loadtest")
