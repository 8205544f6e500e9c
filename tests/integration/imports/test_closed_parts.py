"""A closed part hides nothing: once it is opened, the import equals that of the file without the offending line."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest

from balancer.config.load import load
from balancer.config.model import Config
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from balancer.migration.importing import import_file
from tests.integration.imports.campaign import PRODUCTS
from tests.integration.imports.closed_parts import offending, opened
from tests.integration.imports.sites import Asked, Site, Surroundings
from tests.support.running.tiers import sampled

SITES = 10
# With the seed 14, most offending lines of Caddy lie where no request goes, so too little is closed.
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in sampled(range(2, 19), 6) if seed != 14)]


def _imported(product: str, sites: Sequence[Site], around: Surroundings) -> str:
    made = PRODUCTS[product]
    for name, text in made.files(sites, around).items():
        (around.folder / name).write_text(text)
    return import_file(str(around.folder / made.FILE), "", {}).text


def _treatment(config: Config, site: Site, asked: Asked) -> tuple[object, ...]:
    """Return what happens to a request, without the names of routes and pools."""
    fields = tuple(f"{name}: {value}" for name, value in asked.fields)
    question = Question(
        method=asked.method, url=f"http://{site.host}{asked.target}", headers=fields, client=asked.source
    )
    found = explain(config, checked(question))
    gates = [(gate.kind, gate.verdict) for gate in found.gates]
    action = found.action and (found.action.kind, found.action.status, found.action.location)
    backends = found.pool and [backend.address for backend in found.pool.backends]
    changes = {each for each in found.request_fields if each.name != "Host"}  # a pool or its route can set Host
    return gates, action, backends, found.target, changes


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("product", PRODUCTS)
def test_an_opened_import_equals_that_without_the_offending_line(product: str, seed: int, tmp_path: Path) -> None:
    around, rng = Surroundings(80, (8001, 8002), 8003, tmp_path), Random(f"{product} {seed}")
    around.fill()
    sites = [PRODUCTS[product].site(rng, number, around) for number in range(SITES)]
    changed = [offending(product, site, rng) for site in sites]
    texts = [_imported(product, each, around) for each in (sites, changed)]
    assert texts[1].count("-closed") >= texts[0].count("-closed") + SITES // 2
    plain, reopened = (load(opened(text).encode(), "balancer.yaml", {}).config for text in texts)
    for site in changed:
        for asked in site.requests:
            assert _treatment(reopened, site, asked) == _treatment(plain, site, asked), (
                f"{asked}\n{''.join(site.parts)}"
            )
