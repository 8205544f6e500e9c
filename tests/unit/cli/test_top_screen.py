"""The screen of `balancer top` fits every terminal, begins with the first problem, and shows names as text."""

from typing import Any

from msgspec.structs import replace
from rich.cells import cell_len

from balancer.admin.coordination import CoordinationStatus, LockStatus, MemberStatus
from balancer.admin.history import Curves
from balancer.admin.overview import Overview, Row, Rows
from balancer.admin.problems.kinds import BACKEND_SLOW, POOL_DOWN
from balancer.admin.status import Lately
from balancer.cli.top_data import Event, Picture
from balancer.cli.top_screen import VIEWS, Settings, last_scrolled, screen

ODD = "[red]日本語\x1b[2J\n" * 9
ROWS = Rows(
    70,
    [
        Row(name=ODD, troubled=True, state="100 of 1000 up", in_flight=3),
        *(Row(name=f"app-{n}", last_minute=Lately(requests=9, per_second=12345.0, errors=9)) for n in range(39)),
    ],
)
PICTURE = Picture(
    Overview(
        time="2026-12-25T12:00:00.000Z",
        version="1",
        generation=1,
        refresh_s=2.0,
        problems=[POOL_DOWN.problem("it is down", pool="shop"), *[BACKEND_SLOW.problem(ODD, details=(ODD,))] * 30],
        problems_total=31,
        listeners=ROWS,
        routes=ROWS,
        pools=ROWS,
        backends=ROWS,
    ),
    {("pool", "app-0"): Curves([0.0] * 120 + [5.0] * 120, [1.0] + [0.0] * 239, [None] * 240, [None] * 240)},
    [Event("2026-12-25T11:59:00.000Z", "warning", "backend.ejected", {"backend": ODD})],
    CoordinationStatus(
        leader="n1",
        members=(MemberStatus(name="n1", leader=True),),
        locks=(LockStatus(name="deploy", holder="anna", token=7, waiting=(ODD,)),),
    ),
)


def lines(**settings: Any) -> list[str]:
    return [line.plain for line in screen(PICTURE, "http://127.0.0.1:9901", Settings(**settings))]


def test_every_view_fits_every_screen_and_has_no_control_characters() -> None:
    for view in VIEWS:
        for width, height in ((80, 24), (200, 60), (40, 10), (5, 2), (1, 1)):
            shown = lines(view=view, width=width, height=height)
            assert len(shown) == height
            assert [line for line in shown if cell_len(line) > width or not line.isprintable()] == []


def test_the_first_problem_and_its_remedy_are_on_top_and_leave_room_for_tables() -> None:
    shown = lines(height=24)
    assert shown[1:3] == ["pool shop: it is down", f"    -> {POOL_DOWN.remedy}"]
    assert any(line.endswith("more; the key 2 shows them") for line in shown)
    assert {"pools", "backends", "cluster", "events"} <= {line.partition(" ")[0] for line in shown}


def test_the_plot_covers_the_whole_history_and_shows_the_sorted_column() -> None:
    def plot(**settings: Any) -> str:
        return lines(view="pools", **settings)[3].ljust(80)[-9:]

    assert lines(view="pools")[1].endswith("req/s 60m")
    assert (plot(), plot(only_ascii=True), plot(order="errors")) == ("    ▇▇▇▇▇", "    #####", "▇        ")


def test_a_section_scrolls_to_its_last_row() -> None:
    last = last_scrolled(PICTURE, Settings(view="pools", height=24))
    shown = lines(view="pools", height=24, scrolled=last)
    assert shown[1].startswith("pools 20-40 of 70")
    assert shown[-2].startswith("app-38 ")


def test_health_queues_and_repeats_have_the_words_of_the_page() -> None:
    minute = Lately(requests=10, client_errors=5, bytes_in=0, bytes_out=90_000)
    row = Row(name="app", state="1 of 1 up", health="unchecked", in_flight=2, queued=7, last_minute=minute)
    ejected = Event("2026-12-25T11:59:00.000Z", "warning", "backend.ejected", {}, 12, "2026-12-25T11:50:00.000Z")
    picture = Picture(replace(PICTURE.overview, pools=Rows(1, [row])), events=[ejected])

    def first(**settings: Any) -> str:
        return " ".join(screen(picture, "", Settings(**settings))[2].plain.split())

    assert first(view="pools") == "app unchecked 0 0 - - 2+7"
    assert first(view="pools", width=120) == "app unchecked 0 0 - - 2+7 50.0% 0 B 1.5 kB"
    assert first(view="events") == "11:50:00 backend.ejected (12 times, last 11:59:00)"


def test_locks_have_their_holder_and_token() -> None:
    assert any(line.startswith("deploy: held by anna, token 7; waiting:") for line in lines(view="cluster"))
