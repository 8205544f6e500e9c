"""The parts of docs/benchmarks.md that come from results. Each one stands between two comments with its name.

The text around these parts is never changed.
"""

import re
from pathlib import Path
from typing import Final

from loadtest.templates import HERE
from loadtest.uneven.gates import rulings
from loadtest.uneven.picture import picture
from loadtest.uneven.results import Results, write_results
from loadtest.uneven.tables import gate_table, host_lines, workload_tables

PAGE: Final = HERE.parent / "docs/benchmarks.md"
PICTURE: Final = PAGE.with_suffix(".svg")
PUBLISHED: Final[Path] = HERE / "results" / "uneven.json"


def with_results(page: str, results: Results) -> str:
    """The text of the page, with the parts for these results."""
    parts = {"gates": gate_table(rulings(results)), "host": host_lines(results), "workloads": workload_tables(results)}
    marked = re.compile(r"(<!-- (\w+) -->\n).*?(<!-- end of \2 -->)", re.DOTALL)
    return marked.sub(lambda found: f"{found[1]}\n{parts[found[2]]}\n\n{found[3]}", page)


def publish(results: Results) -> None:
    """Write the page and its picture, and store the results that they show."""
    PAGE.write_text(with_results(PAGE.read_text(encoding="utf-8"), results), encoding="utf-8")
    PICTURE.write_text(picture(results), encoding="utf-8")
    write_results(results, PUBLISHED)
