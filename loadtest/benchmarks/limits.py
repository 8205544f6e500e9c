"""The limits of the published ratios. Those of the workloads of `cpu` come from `proxy/cpu/gates.py`."""

from collections.abc import Iterator, Mapping

from loadtest.benchmarks import rows
from loadtest.benchmarks.page import doubts
from loadtest.benchmarks.records import Record
from loadtest.harness.report import shown
from loadtest.harness.udp_load import DATAGRAM, QUERY, SESSION
from loadtest.proxy import files
from loadtest.proxy.cpu.gates import TO_BETTER_PEER

_LIMITS = {
    "cpu": (rows.CPU, {row: limit for row, (limit, _) in TO_BETTER_PEER.items()} | files.GATES),
    "udp": (rows.UDP, {SESSION: 1.2, QUERY: 1.3, DATAGRAM: 1.0}),
    "cluster": (rows.CLUSTER, {"grpc puts 1": 0.9, "grpc puts 64": 0.9}),
}


def rulings(records: Mapping[str, Record]) -> Iterator[tuple[bool, str]]:
    """Whether each limit is met, and a line about it. A missing or unreliable row meets none."""
    for part, (measures, limits) in _LIMITS.items():
        found = rows.compared(records[part], measures)
        for key in (key for key in measures if key in limits):
            measure, limit = measures[key], limits[key]
            if key not in found or doubts(part, records[part]):
                yield False, f"{measure.title}: not measured reliably"
                continue
            ratio = found[key].ratio()
            met = ratio.value >= limit if measure.more_is_better else ratio.value <= limit
            yield met, f"{measure.title}: {shown(ratio, 2)}, limit {limit:g}: {'met' if met else 'UNMET'}"
