"""Adds lines without a counterpart to random sites, and opens the parts that the import closes because of them."""

import json
import re
from dataclasses import replace
from random import Random

import yaml

from balancer.config.checks.open_paths import MEANT
from balancer.config.load import load
from balancer.errors import ConfigError
from tests.integration.imports.sites import Site

_OFFENCES = {
    "nginx": (
        (r"(?m)^        root .*\n|location [^{]+\{ (?=.)", "modsecurity on; "),
        (r"(?m)^        root .*\n|location [^{]+\{ (?=.)", "auth_ldap Staff; "),
    ),
    "haproxy": (
        (r"(?m)^backend .*\n", "    http-request deny if { var(txn.waf) -m str deny }\n"),
        (r"(?m)^backend .*\n", "    http-request deny if { path_beg /api } { var(txn.waf) -m str deny }\n"),
        (r"(?m)^    acl s\d+ .*\n", "    http-request deny if SITE { var(txn.waf) -m str deny }\n"),
    ),
    "caddy": (
        (r"(?m)^(http://|    (handle|handle_path|route) ).*\{\n", "    crowdsec\n"),
        (r"(?m)^(http://|    (handle|handle_path|route) ).*\{\n", "    authorize /api* with staff\n"),
    ),
    "traefik": (
        (r"middlewares: \[", "SITE-firewall, "),
        (r"entryPoints: \[web\], (?!.*middl)", "middlewares: [SITE-firewall], "),
    ),
}
"""For each product: what can come before an offending text, and this text. SITE is replaced by the site's name."""
_CLOSED = re.compile(r"(?m)^  - name: (\S*-closed\S*)\n(    .*\n)*")


def offending(product: str, site: Site, rng: Random) -> Site:
    """Return the site with one more line, which may refuse clients and has no counterpart."""
    name, parts = site.host.partition(".")[0], list(site.parts)
    places = [
        (index, found.end(), text.replace("SITE", name))
        for before, text in _OFFENCES[product]
        for index, part in enumerate(parts[: 1 if product == "caddy" else None])  # sites share Caddy's snippets
        for found in re.finditer(before, part)
    ]
    index, at, text = rng.choice(places)
    parts[index] = parts[index][:at] + text + parts[index][at:]
    if product == "traefik":
        parts[1] += f"    {name}-firewall: {{plugin: {{bouncer: {{enabled: true}}}}}}\n"
    return replace(site, parts=tuple(parts))


def opened(text: str) -> str:
    """Do what the manual says: remove the closed routes of an import's result, and enable those behind them.

    Then write the `bypasses` that `check` names.
    """
    text = _CLOSED.sub("", text).replace("    enabled: false\n", "")
    try:
        load(text.encode(), "balancer.yaml", {})
    except ConfigError as error:  # the import writes `bypasses` only for enabled routes
        tree = yaml.load(text, Loader=yaml.CBaseLoader)
        names = [each.message.rpartition(MEANT)[2][1:-1] for each in error.problems if MEANT in each.message]
        for listener in tree["listeners"].values():
            listener["bypasses"] = [*listener.get("bypasses", ()), *", ".join(names).split(", ")]
        return json.dumps(tree)
    return text
