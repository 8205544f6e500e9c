"""Conditions in the Go templates of Traefik's files."""

from pathlib import Path

import pytest

from balancer.migration.plan import MigrationError
from balancer.migration.traefik.templates import chosen_branches
from balancer.migration.variables import Environment
from tests.support.samples.imported import imported

ROUTES = """http:
  routers:
    shop:
      rule: Host(`a.example`){{ if eq (env "WWW") "true" }} || Host(`www.a.example`){{ end }}
      service: shop
  services:
    shop: {loadBalancer: {servers: [{url: "http://127.0.0.1:3000"}]}}
"""


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ('{{ if env "A" }}1{{ else }}2{{ end }}', "1"),
        ('{{if (env "EMPTY")}}1{{else}}2{{end}}', "2"),
        ('{{ if not (env "EMPTY") }}1{{ end }}', "1"),
        ('{{ if ne "x" (env `A`) }}1{{ else if eq (env "A") "x" }}2{{ else }}3{{ end }}', "2"),
        ('{{ if env "EMPTY" }}{{ if env "A" }}1{{ else }}2{{ end }}{{ end }}3', "3"),
        ('a {{- if env "A" -}} b {{- end }} c', "ab c"),
        ('a\n{{- if env "EMPTY" }}\nb\n{{- end }}\nc', "a\n\n\n\nc"),
    ],
)
def test_the_variables_choose_the_branch(template: str, expected: str) -> None:
    assert chosen_branches(template, "routes.yml", Environment({"A": "x", "EMPTY": ""}, {})) == expected


@pytest.mark.parametrize(
    "template",
    ['{{ if env "A" }}1', "{{ end }}", '{{ if env "A" }}{{ range .x }}{{ end }}{{ end }}', "{{ if .x }}1{{ end }}"],
)
def test_other_templates_stay_as_they_are(template: str) -> None:
    assert chosen_branches(template, "routes.yml", Environment({"A": "x"}, {})) == template


@pytest.mark.parametrize("value", ["true", ""])
def test_a_condition_can_add_a_host_to_a_rule(tmp_path: Path, value: str) -> None:
    made = imported(ROUTES, tmp_path, "routes.yml", WWW=value)
    assert ("www.a.example" in str(made.routes)) is bool(value)


def test_the_variable_of_a_condition_is_never_guessed(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match=r"routes.yml:4: .* set WWW as it is for Traefik"):
        imported(ROUTES, tmp_path, "routes.yml")


def test_a_variable_whose_value_is_copied_has_a_note(tmp_path: Path) -> None:
    made = imported(
        ROUTES.replace("`a.example`", '`{{ env "SITE" }}`'), tmp_path, "routes.yml", WWW="", SITE="b.example"
    )
    assert "the present value of the variable SITE" in made.remarks
