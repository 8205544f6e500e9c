"""What the supervisor knows about one fill, and later about its entry."""

from typing import Final

import msgspec

from balancer.transport.ipc.memfd import page_size

OVERHEAD: Final = 3 * 1024
"""The bytes that an entry needs apart from its pages and its name: its objects in the supervisor, its cells, and three
nodes in the kernel's tree of pages.
"""


class Record(msgspec.Struct, array_like=True, gc=False):
    """`cost` is the memory counted for the entry. `proven` means that the entry is in the main eviction queue.

    `stamp` is the number that `Cells.stamps` had at `url_cell` before the fill. The other fields are explained in the
    module `messages`.
    """

    id: int
    slot: int
    key: bytes
    vary: bytes
    variant: bytes
    url_cell: int
    stamp: int
    version: int
    head_size: int = 0
    body_at: int = 0
    length: int = -1
    size: int = 0
    cost: int = 0
    proven: bool = False

    def cost_with(self, size: int) -> int:
        """Return the memory that the entry needs with a body of `size` bytes."""
        second_head = 0 if self.version == self.id else OVERHEAD + _pages(self.head_size)
        return OVERHEAD + len(self.key) + len(self.vary) + len(self.variant) + _pages(self.body_at + size) + second_head


def _pages(size: int) -> int:
    page = page_size()
    return -(-size // page) * page
