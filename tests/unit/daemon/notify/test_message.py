"""The text of messages is safe and short, and the URL stays secret."""

import json

import pytest

from balancer.admin.problems.kinds import FILE_REFUSED, POOL_DOWN
from balancer.config.load import load
from balancer.daemon.notify.message import about
from balancer.errors import ConfigError

HOSTILE = "`\n\n@channel <!here> <@U123> &#64;all [x](https://evil.test) ``` \ud7ff\u2028@bob"


def test_a_quoted_text_stays_inside_its_code_span_and_mentions_nobody() -> None:
    message = json.loads(about("lb1", [POOL_DOWN.problem(HOSTILE, pool="app", details=(HOSTILE,))], [], "json"))
    _, cause, _ = message["text"].splitlines()
    before, quoted, after = cause.split("`")
    assert (before, after) == ("Problem: ", "")
    assert not any(mark in quoted for mark in ("<", ">", "@channel", "@bob", "&#"))
    assert message["began"][0]["text"] == HOSTILE


def test_a_message_quotes_no_value_of_a_refused_file() -> None:
    problem = FILE_REFUSED.problem("refused", details=("a.yaml:1:2: `SECRET` is no number",))
    message = about("lb1", [problem], [problem], "json")
    assert b"a.yaml:1:2" in message
    assert b"SECRET" not in message


@pytest.mark.parametrize("text", ["short", "<&>" * 1000])
def test_many_problems_fit_one_message_of_slack(text: str) -> None:
    problems = [POOL_DOWN.problem(text, pool=f"pool-{number}") for number in range(1000)]
    message = json.loads(about("lb1", problems, problems, "json"))
    shown = message["text"].count("Problem: ")
    assert len(message["text"]) < 4000
    assert shown > 1
    assert f"And {2000 - shown:,} more" in message["text"]
    assert (len(message["began"]), message["began_total"]) == (50, 1000)


@pytest.mark.parametrize("text", ["short", '"\\' * 1000, "\N{FIRE}" * 400, "\u4e2d" * 1000], ids=len)
@pytest.mark.parametrize("began", [0, 1000])
def test_many_problems_fit_the_limit_of_each_service(text: str, began: int) -> None:
    problems = [POOL_DOWN.problem(text, pool=f"p{number}") for number in range(1000)]
    teams, discord, google = (
        about("lb1", problems[:began], problems, form) for form in ("teams", "discord", "google_chat")
    )
    assert max(len(teams), len(teams.decode().encode("utf-16"))) < 28_000
    assert len(json.loads(discord)["content"].encode("utf-16-le")) <= 2 * 2000
    assert len(google) < 32_000
    assert all(b"pool p0" in each and b" more. " in each for each in (teams, discord, google))


def test_a_quoted_text_mentions_nobody_at_other_services() -> None:
    problems = [POOL_DOWN.problem(f"<users/all> & {HOSTILE}", pool="app")]
    teams, discord, google = (
        json.loads(about("lb1", problems, [], each)) for each in ("teams", "discord", "google_chat")
    )
    [card] = teams["attachments"]
    runs = [run for block in card["content"]["body"] for run in block["inlines"]]
    assert [run["type"] for run in runs] == ["TextRun"] * 3
    assert discord["allowed_mentions"] == {"parse": []}
    assert "<users/all> & " in discord["content"].splitlines()[1].split("`")[1]
    assert google.keys() == {"text"}
    assert "<" not in google["text"]


@pytest.mark.parametrize(
    "section",
    [
        "chat.test/hooks/SECRET",
        "ftp://chat.test/SECRET",
        "https://chat.test:SECRET/",
        "'https://[SECRET/'",
        "https://chat.test/a SECRET",
        "[https://chat.test/SECRET]",
        "{url: [https://chat.test/SECRET]}",
        "{webhook: https://chat.test/SECRET}",
        "{url: https://chat.test/SECRET, after: soon}",
    ],
)
def test_no_error_of_the_configuration_repeats_the_url(section: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load(f"listeners: {{web: {{bind: 127.0.0.1:80}}}}\nnotify: {section}".encode(), "balancer.yaml", {})
    text = "\n".join(map(str, refused.value.problems))
    assert "notify" in text
    assert "secret" not in text.lower()
