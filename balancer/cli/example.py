"""`balancer example`: print the example configurations that come with the package, and the files for monitoring."""

import json
import sys
from pathlib import Path

import click

import balancer

_ENDINGS = (".yaml", ".json")  # setup.py installs the files with these endings


def _folder() -> Path:
    """Return the folder of the installed examples, or config/ if the program runs from a clone of its repository."""
    package = Path(balancer.__file__).parent
    installed = package / "examples"
    return installed if installed.is_dir() else package.parent / "config"


def _examples() -> dict[str, Path]:
    """Return all examples by name. The files of an example with several files are called FOLDER/FILE."""
    folder = _folder()
    files = sorted(folder.rglob("*"), key=lambda file: (len(file.parts), file))
    return {str(file.relative_to(folder).with_suffix("")): file for file in files if file.suffix in _ENDINGS}


def _what_it_shows(file: Path) -> str:
    """Return the first line of the file, which describes the example. In a JSON file, a field has the description."""
    text = file.read_text(encoding="utf-8")
    return str(json.loads(text)["description"]) if file.suffix == ".json" else text.partition("\n")[0].lstrip("# ")


@click.command("example")
@click.argument("name", required=False)
def command(name: str | None) -> None:
    """Print the example configuration NAME. Without NAME, print a list of all examples.

    `balancer example minimal > balancer.yaml` creates a file to start with. The examples that begin with monitoring/
    are for Prometheus, Grafana and Zabbix. Exit status: 0 printed, 2 there is no such example.
    """
    known = _examples()
    if name is None:
        width = max(map(len, known), default=0)
        for word, file in known.items():
            click.echo(f"{word:{width}}  {_what_it_shows(file)}")
        return
    found = known.get(name.removeprefix("config/").removesuffix(".yaml").removesuffix(".json"))
    if found is None:
        raise click.BadParameter(f"there is no example {name!r}; there are {', '.join(known)}", param_hint="NAME")
    sys.stdout.write(found.read_text(encoding="utf-8"))
