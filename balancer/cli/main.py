"""The program `balancer`. Each of its commands has a module, which is imported only when the command is used."""

import io
import shlex
import sys
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from typing import Any, NamedTuple

import click

from balancer import lazy_imports
from balancer.cli.pydantic_plugins import without_pydantic_plugins
from balancer.python_process import IS_LINUX, collect_rarely, permanent_imports, use_installed_modules


class _Entry(NamedTuple):
    module: str  # in this folder; it defines a click command named `command`
    summary: str


_COMMANDS = {
    "run": _Entry("run", "Run the daemon in the foreground."),
    "stop": _Entry("stop", "Stop the running daemon gracefully, and wait for its end."),
    "check": _Entry("check", "Check a configuration file."),
    "reload": _Entry("reload", "Make the running daemon read its configuration again."),
    "upgrade": _Entry("upgrade", "Replace the running version by the installed one."),
    "status": _Entry("status", "Show the problems, pools and backends of the running daemon."),
    "top": _Entry("top", "Watch the problems and the traffic of the running daemon."),
    "explain": _Entry("explain", "Show which route and backends would get a request, and why."),
    "why": _Entry("why", "Show the life of a request that failed or was slow."),
    "simulate": _Entry("simulate", "Predict response times with another strategy, other weights or more traffic."),
    "containers": _Entry("containers", "Show the routes from the labels of containers."),
    "deploy": _Entry("deploy.command", "Replace the backends of a pool with a new version."),
    "drain": _Entry("drain", "Send no new work to a backend."),
    "undrain": _Entry("undrain", "Send new work to a backend again."),
    "weight": _Entry("weight", "Set the weight of a backend."),
    "history": _Entry("history", "List who has drained, deployed or pushed what, and why."),
    "block": _Entry("block", "Refuse a client's address for some time."),
    "maintenance": _Entry("maintenance", "Answer a route with 503 for some time."),
    "cache": _Entry("cache", "Remove responses from the cache."),
    "notify": _Entry("notify", "Send a test message to the webhook for problems."),
    "token": _Entry("token", "Print the admin token, for the dashboard and for scripts."),
    "cluster": _Entry("cluster.command", "Use the locks, elections, keys and members of the cluster."),
    "floating": _Entry("floating", "Move the floating address to another balancer."),
    "config": _Entry("shared_config", "Push or roll back the configuration that a cluster shares."),
    "secret": _Entry("secret", "Store certificates, keys and other files in the cluster."),
    "import": _Entry("import_configuration", "Convert a configuration of nginx, HAProxy, Caddy or Traefik."),
    "example": _Entry("example", "Print an example configuration."),
    "schema": _Entry("schema", "Print the JSON Schema of the configuration, for editors."),
    "systemd-unit": _Entry("systemd_unit", "Print the systemd unit for this installation."),
    "demo": _Entry("demo", "Run three small backends, and a balancer in front of them."),
}
# These commands end within moments, or call `lazy_imports.finish` before they wait.
_BRIEF = {
    *("check", "reload", "status", "explain", "why", "containers", "drain", "undrain", "weight", "history"),
    *("block", "maintenance", "cache", "notify", "token", "cluster"),
}
_PORTABLE = ("check", "example", "schema")  # the modules of the other commands import parts that only Linux has
_NEEDS_LINUX = "Needs Linux: use a container or WSL 2."
_DEMO_IN_CONTAINER = (
    "docker build -t balancer-demo --build-arg COMPILE=no -f Containerfile . && docker run --rm -it "
    "-p 127.0.0.1:8080:8080 -p 127.0.0.1:9901:9901 balancer-demo demo --host 0.0.0.0"
)
_INSTEAD = {
    "start": "Use `balancer run`, which stays in the foreground. For a service, see `balancer systemd-unit`.",
    "restart": "Use `balancer reload` for a changed file, or `balancer upgrade` to replace all processes. Neither "
    "drops a connection. For a full restart, use `balancer stop` and then `balancer run`.",
    "init": "Use `balancer example minimal > balancer.yaml`.",
    "version": "Use `balancer --version`.",
    "logs": "The daemon logs to its standard output and error. `balancer why` shows the requests that failed.",
    "disable": "Use `balancer drain POOL BACKEND`.",
    "enable": "Use `balancer undrain POOL BACKEND`.",
    "add": "Write the backend into the file, and use `balancer reload`.",
    "remove": "Use `balancer drain POOL BACKEND --wait`. Then delete it from the file, and use `balancer reload`.",
    **dict.fromkeys(("backends", "pools", "list"), "Use `balancer status`."),
    "validate": "Use `balancer check`.",
}


def _placeholder(name: str) -> click.Command:
    """Return the command that stands for `name` on other systems than Linux."""

    def refuse() -> None:
        message = f"`balancer {name}` needs Linux; run it in a container, or on Windows in WSL 2."
        if name == "demo":
            message += f" In a clone, this runs it in a container:\n{_DEMO_IN_CONTAINER}"
        raise click.ClickException(message)

    settings = {"ignore_unknown_options": True, "allow_extra_args": True}
    return click.Command(name, settings, refuse, short_help=_NEEDS_LINUX, add_help_option=False)


class LazyGroup(click.Group):
    """Imports a command's module only when that command is used. So `balancer check` does not load the proxy."""

    _owns_process = False

    def main(self, *words: Any, **settings: Any) -> Any:
        """Run a command with the arguments `words`.

        Without `words`, click uses the arguments of this process. In this case, the method also sets where the process
        finds its modules, how often it collects garbage, and how it writes characters that the terminal cannot show.
        """
        if not words and settings.get("args") is None:
            self._owns_process = True
            use_installed_modules()
            collect_rarely()
            for stream in (sys.stdout, sys.stderr):
                # If the terminal's encoding lacks a character, for example in a name, show the character as an escape
                # sequence. Output to a file is always UTF-8, because it may be a configuration.
                if isinstance(stream, io.TextIOWrapper):
                    encoding = None if stream.isatty() else "utf-8"
                    stream.reconfigure(encoding=encoding, errors="backslashreplace")
        return super().main(*words, **settings)

    def importing(self) -> AbstractContextManager[None]:
        return permanent_imports() if self._owns_process and not lazy_imports.is_active() else nullcontext()

    def expect_early_end(self, ctx: click.Context) -> None:
        if self._owns_process:
            ctx.with_resource(lazy_imports.brief_process())

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        usable = _COMMANDS if IS_LINUX else _PORTABLE
        rows = [(name, entry.summary if name in usable else _NEEDS_LINUX) for name, entry in _COMMANDS.items()]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, [*args[1:], "--help"] if args[:1] == ["help"] else args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """For an unknown command, the error message suggests the command with the most similar name."""
        if args[0].endswith((".yaml", ".yml")):
            ctx.fail(f"No such command {args[0]!r}. Write: balancer run {shlex.quote(args[0])}")
        if args[0] in _INSTEAD:
            ctx.fail(f"No such command {args[0]!r}. {_INSTEAD[args[0]]}")
        if args[0] not in _COMMANDS:
            from difflib import get_close_matches

            if close := get_close_matches(args[0], _COMMANDS, n=1):
                ctx.fail(f"No such command {args[0]!r}. Did you mean {close[0]!r}?")
        ctx.meta["arguments"] = tuple(args)  # as typed, for a command that prints another form of itself
        if args[0] in _BRIEF:
            self.expect_early_end(ctx)
        return super().resolve_command(ctx, args)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = _COMMANDS.get(cmd_name)
        if entry is None:
            return None
        if not IS_LINUX and cmd_name not in _PORTABLE:
            return _placeholder(cmd_name)
        with self.importing(), without_pydantic_plugins():
            command: click.Command = import_module(f"balancer.cli.{entry.module}").command
        command.short_help = entry.summary  # for the completion in shells
        return command


def _print_version(context: click.Context, _option: click.Parameter, wanted: bool) -> None:
    if wanted:
        main.expect_early_end(context)
        from balancer import __version__

        if not IS_LINUX:
            click.echo(f"balancer, version {__version__} (outside Linux, it has only {', '.join(_PORTABLE)})")
            context.exit()
        from balancer.admin.compiled_parts import COMPILED_PARTS
        from balancer.cli.build_summary import in_words
        from balancer.protocols.http2 import client_session, session
        from balancer.transport.sockets.layer.extension import MISSING, TLS_MISSING

        click.echo(f"balancer, version {__version__} ({in_words(COMPILED_PARTS)})")
        if session.MISSING:
            click.echo(f"clients can only use HTTP/1.1, because {session.MISSING}")
        if client_session.MISSING:
            click.echo(f"HTTP/2 to backends is not available, because {client_session.MISSING}")
        if TLS_MISSING:
            served = "all connections" if MISSING else "TLS"
            click.echo(f"uvloop's slower transports serve {served}, because {TLS_MISSING}")
        context.exit()


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version, and whether the compiled parts are in use.",
)
def main() -> None:
    """A load balancer for HTTP, TCP and UDP that needs only one YAML file."""
