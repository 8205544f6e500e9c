"""`balancer explain`: print how the running daemon, or a configuration file, would handle a request."""

from pathlib import Path
from typing import Final

import click
import msgspec

from balancer.cli.admin_access import admin_option, token_option
from balancer.cli.explanation_lines import lines_of
from balancer.cli.running_daemon import daemon_at
from balancer.diagnosis.explaining.explanation import Explanation
from balancer.diagnosis.explaining.question import Asked, Question, QuestionError, checked
from balancer.errors import ConfigError
lazy from balancer.cli.local_config import read_local_config
lazy from balancer.daemon.loading.config_file import UnusableFileError
lazy from balancer.daemon.loading.network_files import UnfitNetworksError, read_all_networks
lazy from balancer.diagnosis.explaining.way import explain
lazy from balancer.protocols.http1.network_sets import NETWORK_FILES

_TIMEOUT: Final = 60.0  # seconds; the daemon tests every route, and answers only one question at a time


@click.command()
@click.argument("method", metavar="[METHOD]")
@click.argument("url", metavar="URL", required=False)
@click.option("-H", "--header", "headers", multiple=True, metavar="'NAME: VALUE'", help="A request header; repeatable.")
@click.option("--client", metavar="IP", help="The address that connects, or `unix`. Default: 127.0.0.1.")
@click.option("--user", metavar="NAME", help="Assume that the client authenticates as this user.")
@click.option("--listener", metavar="NAME", help="The listener. Default: the one with the scheme and port of the URL.")
@click.option("--file", metavar="FILE", help="Use this configuration file instead of the running daemon.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of lines.")
@admin_option("admin")
@token_option
def command(
    method: str,
    url: str | None,
    headers: tuple[str, ...],
    client: str | None,
    user: str | None,
    listener: str | None,
    file: str | None,
    as_json: bool,
    admin: str | None,
    token_file: Path | None,
) -> None:
    """Show the listener, the route and the backends that would get a request, and why other routes would not. The
    request is not sent. The default METHOD is GET.

    \b
    balancer explain GET https://shop.example/cart -H 'Cookie: beta=1'
    balancer explain POST http://shop.example:8080/admin --file balancer.yaml
    balancer explain TCP tcp://db.example:5432 --client 10.0.0.7
    balancer explain UDP udp://10.0.0.53:53

    Exit status: 0 the request is explained (also if the balancer would refuse it), 1 the request or the file is not
    valid, 2 the daemon was not reached.
    """
    if url is None:
        if method.isalpha():
            raise click.UsageError("Missing argument 'URL'.")
        url = method
        method = {"tcp": "TCP", "tls": "TCP", "udp": "UDP"}.get(url.partition("://")[0], "GET")
    question = Question(method=method, url=url, headers=headers, client=client, user=user, listener=listener)
    try:
        asked = checked(question)
        found = _from_daemon(question, admin, token_file) if file is None else _from_file(asked, file)
    except QuestionError as error:
        raise click.ClickException(str(error)) from None
    click.echo(msgspec.json.encode(found).decode() if as_json else "\n".join(lines_of(found)))


def _from_daemon(question: Question, admin: str | None, token_file: Path | None) -> Explanation:
    with daemon_at(admin, token_file, instead="add --file FILE to explain without a daemon") as daemon:
        return daemon.decoded(daemon.ask("/api/v1/explain", "POST", question, timeout=_TIMEOUT), Explanation)


def _from_file(asked: Asked, file: str) -> Explanation:
    """Explain the request from the file, its included files and its networks. Keys and passwords are not read."""
    try:
        config = read_local_config(file).config
        NETWORK_FILES.use(read_all_networks(config))
    except (UnusableFileError, UnfitNetworksError) as error:
        raise click.ClickException(str(error)) from None
    except ConfigError as error:
        errors = "\n".join(str(problem) for problem in error.problems if not problem.warning)
        raise click.ClickException(f"the configuration has errors:\n{errors}") from None
    return explain(config, asked)
