"""The intended differences from the baseline: the changelog's steps for a file, and the wrong results that are gone.

Any other difference breaks the promise that an upgrade changes no answer. A new baseline empties both.
"""

from tests.fuzz.random_sites.comparison import Corrections
from tests.fuzz.random_sites.sites import Settings


def take_steps(settings: Settings) -> None:
    """Edit a file of the baseline so that it means the same today."""


CORRECTIONS: Corrections = {}
