"""`python -m tests.coverage_gate`: reads what `pytest --cov` has recorded; exits 1 if a package is below the limit."""

import json
import sys
import tempfile
import tomllib
from collections.abc import Mapping
from contextlib import chdir
from pathlib import Path
from typing import Any

from coverage import Coverage
from coverage.exceptions import NoDataError

PROJECT = Path(__file__).resolve().parent.parent
_SETTINGS = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["coverage"]["run"]
_SOURCES = (*_SETTINGS["source"], *(module.replace(".", "/") for module in _SETTINGS["source_pkgs"]))
PACKAGES = tuple(source.removeprefix("balancer/") for source in _SOURCES)
LIMIT = 95.0  # percent of branches


def recorded() -> dict[str, Any]:
    """The coverage of each file. Raises NoDataError if there is no record."""
    with chdir(PROJECT), tempfile.NamedTemporaryFile() as report:
        coverage = Coverage()
        coverage.load()
        coverage.json_report(outfile=report.name)
        return json.load(report)["files"]


def shortfalls(files: Mapping[str, Any]) -> list[str]:
    """Print the coverage of each package with its subpackages, and return the packages below the limit."""
    short = []
    for package in PACKAGES:
        prefixes = (f"balancer/{package}/", f"balancer/{package}.py")
        own = [file["summary"] for name, file in files.items() if name.startswith(prefixes)]
        total = sum(summary["num_branches"] for summary in own)
        percent = 100 * sum(summary["covered_branches"] for summary in own) / total if total else 0.0
        print(f"{package:16} {percent:6.2f} % of {total} branches{'' if percent >= LIMIT else f'  BELOW {LIMIT} %'}")
        if percent < LIMIT:
            short.append(package)
    return short


def main() -> int:
    """Return the exit status."""
    try:
        return 1 if shortfalls(recorded()) else 0
    except NoDataError:
        sys.exit("No coverage is recorded: run `pytest --cov` first.")


if __name__ == "__main__":
    sys.exit(main())
