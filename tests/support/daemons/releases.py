"""The commit of each release, oldest first.

General tests of upgrades take `LAST_RELEASE`, so a new row moves them all. A test of an old quirk names its release.
"""

BASELINE = "4a5e11bbe"
"""The oldest commit that `balancer upgrade` starts from. Comparisons and tests of upgrades run its code."""

RELEASES = {
    "0.1.0": "4896d45",
    "0.2.0": "dbb73f4",
    "0.3.0": "776e46a",
    "0.4.0": "461462e",
    "0.5.0-preview": "ff1f140",
    "0.5.0": "de44315",
    "0.6.0": "71e515a",
    "0.7.0": "b10aa4d",
    "0.8.0": "ea6340d",
    "0.9.0": "0d20618",
}
LAST_VERSION = list(RELEASES)[-1]
LAST_RELEASE = RELEASES[LAST_VERSION]
PREDECESSORS = dict(list(RELEASES.items())[-2:])
"""The releases that today's code may not be worse than. With one alone, its regressions would become the standard."""
