"""Accounts for the lines and words of a Caddyfile that the reader has not used (see `words`).

Invariant: each of them becomes a note. If it can refuse clients, its directive also gets a `refusal`.
"""

from collections.abc import Iterable
from typing import Final

from balancer.migration.caddy.blocks import Directive, inside, use_all
from balancer.migration.caddy.directives import BLOCKS, NESTING, OPTIONS, SITE, note
from balancer.migration.directives import Directives
from balancer.migration.plan import Loss, Plan
from balancer.migration.words import Leftovers, unused

_HARMLESS: Final = """
acme_ca acme_ca_root acme_dns auto_https br ca ca_root cert_issuer debug dial_timeout dns email encode env fail_duration
grace_period gzip header header_down health_body health_fails health_headers health_interval health_method
health_passes health_path health_port health_request_body health_status health_timeout health_uri http_port
https_port index issuer
keepalive keepalive_idle_conns_per_host key_type lb_policy lb_retries local_certs log log_skip max_conns_per_host
max_fails minimum_length output protocols read_timeout redir request_buffers resolvers response_header_timeout
propagation_delay shutdown_delay skip_log timeouts transport try_files unhealthy_request_count zstd
"""
"""No word of these directives can refuse clients."""
_ROTATION: Final = "roll_at roll_disabled roll_interval roll_keep roll_keep_for roll_local_time roll_size"
_LEFTOVERS: Final = Leftovers(
    needless={
        "output stderr": "requests are logged to stdout",
    },
    missing={
        **{f"{name} *": "" for name in _HARMLESS.split()},
        **{f"output {name}": "rotate the file with logrotate" for name in _ROTATION.split()},
        **{f"{name} *": "each algorithm has a fixed level" for name in ("br", "gzip", "zstd")},
        "email *": "a listener has one account at its authority",
        "versions *": "backends get HTTP/1.1, or HTTP/2 with `protocol: http2` of the pool",
        "proxy_protocol timeout": "`timeouts.head` of the listener applies",
        "tls force_automate": "write the name into `tls.acme.hosts`",
        "redir html": "clients get a redirect instead of a page",
        "respond close": "the connection stays open",
    },
)


def leave_out(each: Directive, advice: str, plan: Plan, loss: Loss = Loss.DETAIL) -> None:
    """Add a note that all of `each` is left out."""
    use_all(each)
    plan.omit(each.place, advice, loss)


def account(options: list[Directive], sites: list[Directive], plan: Plan) -> bool:
    """Add the notes for all directives that the reader has reached. Returns whether any of them has a `refusal`."""
    for each in options:
        if OPTIONS.guard(each.name):
            plan.omit(each.place, "the balancer has no plugins")
        note(OPTIONS, each, plan)
    found = [(each, OPTIONS) for each in options] + [(each, SITE) for each in _reached(sites)]
    for each, table in found:
        each.refusal = _directive(each, plan) if each.name in table.translated else ""
    return any(each.refusal for each, _ in found)


def _reached(blocks: list[Directive]) -> Iterable[Directive]:
    for each in (line for block in blocks for line in block.block if line.is_reached):
        yield each
        yield from _reached([each] if each.name in NESTING else [])


def _directive(each: Directive, plan: Plan) -> str:
    """Add the notes for a translated directive. Returns the reason why its part must stay closed, or ""."""
    reasons = [_LEFTOVERS.account(each.name, each.args, each.place, plan)]
    if each.name in BLOCKS:
        reasons += [_line(line, BLOCKS[each.name], plan) for line in each.block if not line.name.startswith("@")]
    elif each.name not in NESTING:
        for line in inside(each.block):
            # The name is enough for a line that is left out. Its values may be secret.
            reasons.append(_LEFTOVERS.account(each.name, unused([line.name]) or line.args, line.place, plan))
    return next(filter(None, reasons), "")


def _line(line: Directive, table: Directives, plan: Plan) -> str:
    note(table, line, plan)
    return _directive(line, plan) if line.name in table.translated else table.guard(line.name)
