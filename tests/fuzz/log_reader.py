"""`python -m tests.fuzz.log_reader`: write-ahead logs with any damage, against what was written to them.

Each input has a number, and its number and the seed make it again. What must hold:
- nothing but WalCorruptError comes out of the reader;
- what is read is the log as it stood after some record: no damaged record is ever accepted;
- it is never one from before the last sync, unless the damage is what a device leaves of a write that it did not
  finish, sectors of zeros, and no seal behind it can be read;
- of an undamaged log everything is read;
- whole records of any content are refused, or make a log that keeps the laws of one.
"""

import sys
from random import Random

from balancer.cluster.storage.errors import WalCorruptError
from balancer.cluster.storage.wal_replay import Recovered, Replayed, recovered_from, replay
from tests.fuzz.damaged_logs import Damaged, make_input
from tests.fuzz.findings import check
from tests.fuzz.numbered import Campaign
from tests.support.cluster.storage_workload import Expected


def judge_input(given: Damaged) -> str:
    """Read a log and check the result. Returns a label for the statistics."""
    try:
        replayed, tail = replay(given.files, given.sample.identity)
    except WalCorruptError as error:
        check(given.kinds or given.files != given.sample.files, f"an undamaged log is refused: {error}")
        return "refused"
    check(tail.header.body <= tail.offset <= tail.end <= tail.header.size, f"it goes on at {tail.offset}")
    if given.forged:
        _check_laws(replayed)
        return "read, forged"
    recovered = recovered_from(replayed, replayed.marks[-1], tail.end - tail.offset)
    expected = given.sample.expected
    if given.strict:
        expected.check(recovered)
        return "read, all" if given.files == given.sample.files else "read, all that was durable"
    _check_once_written(expected, recovered)
    return "read, some"


def _check_once_written(expected: Expected, recovered: Recovered) -> None:
    """Check that this is the log as it was after one of its records."""
    Expected(expected.states, 0, expected.commit, 0).check(recovered)


def _check_laws(replayed: Replayed) -> None:
    """Check the rules that every log follows."""
    indexes = [entry.index for entry in replayed.entries]
    if replayed.slots:
        check(not indexes, "the log has both entries and slots")
        term = replayed.hard_state.term
        check(all(slot.entry.term <= slot.ballot <= term for slot in replayed.slots.values()), "a ballot is too high")
    else:
        check(indexes == list(range(replayed.first_index, replayed.last_index + 1)), "there is a gap")
    terms = [entry.term for entry in replayed.entries]
    check(terms == sorted(terms), "terms go back")
    check(not terms or terms[-1] <= replayed.hard_state.term, "an entry of a term that was not heard of")
    check(replayed.hard_state.commit <= replayed.last_index, "more is committed than is there")
    check(replayed.first_index - 1 <= replayed.marks[-1].index, "the log does not go on from its snapshot")


def judge(seed: int, number: int) -> str:
    """Make and read the input with this number. Returns its label. Raises FindingError, LostError or any other
    exception that occurs.
    """
    given = make_input(Random((seed << 64) + number))
    how = "sealed" if given.sample.sealed else "open"
    kinds = "+".join(sorted(set(given.kinds))) if len(set(given.kinds)) < 2 else "several"
    return f"{how}, {kinds or 'undamaged'}: {judge_input(given)}"


CAMPAIGN = Campaign("tests.fuzz.log_reader", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
