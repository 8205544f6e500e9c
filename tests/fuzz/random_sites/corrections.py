"""The intended differences from the baseline, each with the wrong result that it corrects.

Any other difference breaks the promise that an upgrade changes no answer. A new baseline empties this list.
"""

from tests.fuzz.random_sites.comparison import Corrections

CORRECTIONS: Corrections = {}
