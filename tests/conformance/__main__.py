"""`python -m tests.conformance`: run all cases with our daemon, nginx and HAProxy, and write
docs/reference/conformance.md.

The file build/conformance-cases.md has the results of each rule, and shows what each target did in the cases in which
a target differs. It is not committed.

Exit codes: 0 if our daemon passes all cases and the page is written, 1 if it fails a case, and 2 if a target cannot
run.
"""

import sys
from pathlib import Path

import click

from tests.conformance.catalogue import CASES
from tests.conformance.http2.catalogue import HTTP2_CASES
from tests.conformance.session import AnyCase, Session
from tests.conformance.table import TargetResult, render, render_cases, render_rules
from tests.support.real_parts.peers import TARGETS, TargetError

PROJECT = Path(__file__).resolve().parents[2]
PAGE = PROJECT / "docs/reference/conformance.md"
DETAILS = PROJECT / "build" / "conformance-cases.md"


def run_target(name: str, cases: list[AnyCase]) -> TargetResult:
    """Run every case once with one target, without splitting its bytes."""
    target = TARGETS[name]()
    result = TargetResult(name, target.version)
    with Session(target) as session, click.progressbar(length=len(cases), label=f"{name:9}", file=sys.stderr) as bar:
        for case, judged in session.judgements(cases, lambda _: bar.update(1)):
            result.outcomes[case.name] = judged
    return result


@click.command()
@click.option("--target", "names", multiple=True, type=click.Choice(list(TARGETS)), help="Only these targets; no page.")
@click.option("--cases", default="", help="Only cases whose name contains this; no page.")
def main(names: tuple[str, ...], cases: str) -> None:
    """Run the conformance suite at all targets and write docs/reference/conformance.md."""
    every: tuple[AnyCase, ...] = (*CASES, *HTTP2_CASES)
    chosen = [case for case in every if cases in case.name]
    try:
        results = [run_target(name, chosen) for name in names or TARGETS]
    except TargetError as error:
        click.echo(f"conformance: {error}", err=True)
        sys.exit(2)
    for result in results:
        differing = [name for name, outcome in result.outcomes.items() if outcome.problems]
        click.echo(f"{result.version}: {len(chosen) - len(differing)} of {len(chosen)} cases as ours")
        if names or cases:
            for name in differing:
                outcome = result.outcomes[name]
                click.echo(f"  {name}: {outcome.did}: {outcome.problems[0]}")
    if not names and not cases:
        PAGE.write_text(render(results, chosen), encoding="utf-8")
        DETAILS.parent.mkdir(exist_ok=True)
        DETAILS.write_text(f"{render_rules(results, chosen)}\n{render_cases(results, chosen)}", encoding="utf-8")
        click.echo(f"written: {PAGE.relative_to(PROJECT)}, {DETAILS.relative_to(PROJECT)}")
    failed = any(o.problems for result in results if result.name == "balancer" for o in result.outcomes.values())
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
