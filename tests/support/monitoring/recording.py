"""Records the scrapes of a virtual daemon, and replays them to the shipped rules with promtool."""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.support.monitoring.monitoring_files import FOLDER
from tests.support.real_parts.programs import require_program
from tests.support.virtual.daemon import VirtualDaemon

STEP = 15  # seconds between two scrapes


class Recording:
    """Time passes only through `visit`. The time of queries begins with the recording."""

    def __init__(self, virtual: VirtualDaemon, folder: Path) -> None:
        self.virtual = virtual
        self.now = 0
        self._folder = folder
        self._scrapes: list[dict[str, str]] = []
        self._scrape()

    def visit(self, seconds: int, *, every: int = 1, target: str = "/", patience: float = 90) -> None:
        """Let a visitor come at intervals of `every` seconds, or nobody with 0."""
        for second in range(seconds):
            if every and second % every == 0:
                call = self.virtual.begin(target)
                self.virtual.loop.call_later(patience, call.leave)
            self.virtual.advance(1)
            self.now += 1
            if self.now % STEP == 0:
                self._scrape()

    def _scrape(self) -> None:
        samples = (line.rpartition(" ") for line in self.virtual.scrape().splitlines() if not line.startswith("#"))
        self._scrapes.append({name: value for name, _, value in samples})

    def pages(self, step: int = STEP) -> dict[int, list[str]]:
        """Return the firing critical alerts at each time that has any, for a Prometheus with the interval `step`."""
        query = 'ALERTS{alertstate="firing", severity="critical"}'
        results = self._replay(dict.fromkeys(range(0, self.now + 1, step), query), step, FOLDER / "alerts.yaml")
        return {time: re.findall(r'alertname="(\w+)"', text) for time, text in results.items()}

    def finds(self, query: str) -> bool:
        """Whether the query has a result now."""
        return bool(self._replay({self.now: query}, STEP))

    def _replay(self, queries: Mapping[int, str], step: int, *rules: Path) -> dict[int, str]:
        """promtool prints only unexpected results, so each query expects none. A comment carries its time."""
        cases = [{"expr": f"{query} # at {time}", "eval_time": f"{time}s"} for time, query in queries.items()]
        used = " ".join([*queries.values(), *(each.read_text() for each in rules)])
        test = {"interval": f"{step}s", "input_series": self._series(step, used), "promql_expr_test": cases}
        path = self._folder / "replay.yaml"
        file = {"rule_files": list(map(str, rules)), "evaluation_interval": f"{step}s", "tests": [test]}
        path.write_text(json.dumps(file))
        words = [str(require_program("promtool")), "test", "rules", str(path)]
        done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        results = re.findall(r"# at (\d+).*\n.*exp:.*\n.*got: ?(.*)", done.stdout)
        assert bool(results) == bool(done.returncode), done.stdout
        assert "err:" not in done.stdout
        return {int(time): text for time, text in results}

    def _series(self, step: int, used: str) -> list[dict[str, str]]:
        scrapes = self._scrapes[:: step // STEP]
        names = {name for scrape in scrapes for name in scrape if name.partition("{")[0] in used}
        return [
            {"series": re.sub(r'\w+="",?', "", name), "values": " ".join(each.get(name, "stale") for each in scrapes)}
            for name in sorted(names)
        ]
