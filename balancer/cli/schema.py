"""`balancer schema`: print the JSON Schema of the configuration file."""

import json

import click

from balancer.config.schema.file import json_schema


@click.command()
def command() -> None:
    """Print the JSON Schema of the configuration file, with the description and the default value of every key.

    Editors with YAML support use it to complete and explain the keys.
    """
    click.echo(json.dumps(json_schema(), indent=2, ensure_ascii=False))
