"""Every documented option of Traefik is translated, not needed, left out, or a reason to close its part."""

from pathlib import Path

from balancer.config.labels.draft import Draft
from balancer.config.labels.middlewares import apply
from balancer.config.labels.options import LabelError
from balancer.migration.plan import Loss, Place, Plan
from balancer.migration.traefik.directives import ENTRY_POINTS, MIDDLEWARES, OWN, TABLES
from balancer.migration.traefik.files import Entry
from tests.support.running.rows import failing

NAMES = (Path(__file__).parent / "documented.txt").read_text().splitlines()[1:]
NEEDED = {"forwardauth": {"forwardauth.address": "http://a/"}, "ipallowlist": {"ipallowlist.sourcerange": "10.0.0.0/8"}}
PLACE = Place("traefik.yml", 1, "web")


def test_every_documented_option_is_in_exactly_one_category_of_its_table() -> None:
    wrong = []
    for name in NAMES:
        kind = next((kind for kind in TABLES if name.startswith(f"{kind}.")), "")
        table = TABLES[kind] if kind else OWN
        entry = table.entry(name.removeprefix(f"{kind}."))
        parts = (table.translated, table.needless, table.missing, table.guards)
        if sum(entry in part for part in parts) != 1:
            wrong.append(name)
    assert wrong == []
    assert len(NAMES) > 800


def test_the_code_for_labels_supports_the_same_middlewares() -> None:
    """This code also reads the middlewares of files. So it must accept all translated options, and refuse those that
    close a router.
    """

    def check(name: str) -> None:
        option = name.removeprefix("http.middlewares.")
        kind, entry = option.partition(".")[0], MIDDLEWARES.entry(option)
        if kind == "chain" or not (entry in MIDDLEWARES.translated or entry in MIDDLEWARES.guards):
            return
        option += (
            ".X-A" if option.endswith(("customrequestheaders", "customresponseheaders")) else ""
        )  # the name of a field
        refusal = ""
        try:
            apply(Draft("a", {"path": ["/"]}), "m", {**NEEDED.get(kind, {}), option: "1"})
        except LabelError as error:
            refusal = str(error)
        if entry in MIDDLEWARES.guards:
            assert refusal
        else:
            assert "is not supported here" not in refusal
            assert "has no counterpart here" not in refusal

    assert failing(check, [name for name in NAMES if name.startswith("http.middlewares.")]) == []


def test_options_with_their_default_value_cause_no_note() -> None:
    plan = Plan("Traefik")
    settings = {
        "address": ":80",
        "http": "",
        "http.sanitizepath": "true",
        "reuseport": "false",
        "forwardedheaders.insecure": "true",
        "forwardedheaders.notappendxforwardedfor": "false",
        "http.new": "1",
    }
    entry = Entry(PLACE, settings, dict.fromkeys(settings, 7))
    ENTRY_POINTS.use(entry, plan)
    assert entry.settings == {"address": ":80", "http.new": "1"}
    assert entry.reason == "`http.new` is unknown, and may keep clients out"
    assert list(plan.needless) == ["http.sanitizepath"]
    assert [str(each.place) for each in plan.omissions] == ["traefik.yml:7 web.forwardedheaders.insecure"]


def test_routers_from_other_sources_are_reported_as_omissions() -> None:
    plan = Plan("Traefik")
    OWN.use(Entry(PLACE, {"providers.consulcatalog.prefix": "x"}), plan)
    assert [each.loss for each in plan.omissions] == [Loss.BROKEN]
