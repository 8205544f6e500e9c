"""Tables in narrow terminals."""

import pytest
from rich.console import Console
from rich.table import Table

from balancer.cli.terminal import print_table


@pytest.mark.parametrize(("width", "parts"), [(80, 2), (200, 1)])
def test_a_table_keeps_each_cell_whole(width: int, parts: int) -> None:
    row = ["http://127.0.0.1:23791", "member-1", "0.6.0.post20270101193000+ge2cc12c6ab", "follower", "1234567", "raft"]
    table = Table(*"ABCDEF", box=None, pad_edge=False, padding=(0, 2, 0, 0), title="title", caption="caption")
    table.add_row(*row)
    console = Console(width=width, height=24, force_terminal=True, color_system=None)
    with console.capture() as output:
        print_table(console, table)
    words = output.get().split()
    assert words.count(row[0]) == parts
    assert {words.count(word) for word in (*row[1:], "title", "caption")} == {1}
