"""Checks of automatic certificates."""

from collections.abc import Iterator

from balancer.config.checks.dns_providers import check_dns_provider
from balancer.config.model.acme import public_names
from balancer.config.reading.source import Path, Source
from balancer.config.schema.acme import AUTHORITIES, Acme
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.errors import Problem

_FOR_CUSTOMERS = (AUTHORITIES["zerossl"], AUTHORITIES["google"])


def check_acme(file: File, source: Source) -> Iterator[Problem]:
    for name, listener in file.listeners.items():
        if listener.tls is not None and listener.tls.acme is not None:
            acme, place = listener.tls.acme, ("listeners", name, "tls", "acme")
            yield from _whole(acme, place, source)
            yield from _hosts(acme, listener, place, file, source)
            yield from _challenge(acme, listener, place, file, source)
            yield from _dns(acme, place, source)
            yield from _several_balancers(acme, place, file, source)


def without_certificates(place: Path, source: Source) -> Iterator[Problem]:
    """Report a `tls` section that has neither certificates nor `acme`."""
    pair = "{cert: site.pem, key: site.key}"
    if source.given((*place, "certificates")):
        yield source.problem((*place, "certificates"), f"is empty; write at least one, such as {pair}")
        return
    yield source.problem(
        place,
        f"is missing: the certificates for this listener; write, for example, certificates: [{pair}], or acme: "
        "{agree_to_terms: true} to get them automatically",
        missing="certificates",
    )


def _whole(acme: Acme, place: Path, source: Source) -> Iterator[Problem]:
    if not acme.agree_to_terms and not source.damaged((*place, "agree_to_terms")):
        given = source.given((*place, "agree_to_terms"))
        yield source.problem(
            (*place, "agree_to_terms") if given else place,
            "the authority gives certificates only to those who agree to its terms of service; read them, and write "
            "agree_to_terms: true",
        )
    if acme.authority in _FOR_CUSTOMERS and acme.external_account is None:
        yield source.problem(
            (*place, "authority"),
            "this authority needs external_account, with the key ID and the key that it shows to its customers",
        )


def _hosts(acme: Acme, listener: Listener, place: Path, file: File, source: Source) -> Iterator[Problem]:
    for index, host in enumerate(acme.hosts):
        spot = (*place, "hosts", index) if len(acme.hosts) > 1 else (*place, "hosts")
        if host.startswith("[") or host.rpartition(".")[2].isdigit():
            yield source.problem(spot, f"{host} is an IP address; write a host name, or use tls.certificates")
        elif host.startswith("*.") and acme.challenge != "dns":
            yield source.problem(
                spot,
                f"authorities give certificates for wildcards such as {host} only with challenge: dns; write it with a "
                "dns_provider, or list the single names",
            )
    if acme.hosts or file.containers is not None or source.damaged(("routes",)) or source.damaged((*place, "hosts")):
        return
    served = [route for route in file.routes if listener.serves(route.name)]
    if not public_names(host for route in served for host in route.match.hosts):
        yield source.problem(
            place,
            "no route of this listener has a public name in match.hosts, so no certificate is ordered; write for "
            "example hosts: example.com",
            warning=True,
        )


def _several_balancers(acme: Acme, place: Path, file: File, source: Source) -> Iterator[Problem]:
    if acme.shared_secret_file is not None and file.coordination is None and not source.damaged(("coordination",)):
        yield source.problem(
            (*place, "shared_secret_file"), "has no effect without coordination, which connects several balancers"
        )
    if acme.challenge == "tls" and file.coordination is not None:
        yield source.problem(
            (*place, "challenge"),
            "the other balancers cannot answer this challenge, and the authority may reach any of them; write http or "
            "dns",
            warning=True,
        )


def _challenge(acme: Acme, listener: Listener, place: Path, file: File, source: Source) -> Iterator[Problem]:
    speaks_http = any(each.tls is None and each.is_http for each in file.listeners.values())
    challenge = acme.challenge
    if challenge == "auto":
        challenge = "http" if speaks_http else "tls"
    if challenge == "http" and not speaks_http and not source.damaged(("listeners",)):
        yield source.problem(
            (*place, "challenge"),
            "the authority sends its requests to port 80, and no listener speaks plain http; add http: {bind: "
            '"0.0.0.0:80", redirect_to_https: true}, or write challenge: tls',
            warning=True,
        )
    tls = listener.tls
    if challenge == "tls" and tls is not None and tls.client_ca is not None and tls.client_auth == "required":
        yield source.problem(
            place,
            "the authority has no client certificate, so it cannot connect to this listener; add a listener for port "
            "80, or write client_auth: optional",
        )


def _dns(acme: Acme, place: Path, source: Source) -> Iterator[Problem]:
    written = [name for name in ("dns_provider", "dns_program") if source.given((*place, name))]
    given = [name for name in written if getattr(acme, name) or source.damaged((*place, name))]
    if acme.challenge != "dns":
        for name in (name for name in given if getattr(acme, name)):
            yield source.problem((*place, name), "has no effect without challenge: dns; write both, or remove it")
    elif not given:
        yield source.problem(
            (*place, "challenge"), "dns needs a dns_provider or a dns_program, to create the DNS record"
        )
    elif len(given) > 1:
        yield source.problem((*place, "dns_program"), "does the same as dns_provider; keep one of the two")
    if acme.dns_provider is not None and not source.damaged((*place, "dns_provider", "name")):
        yield from check_dns_provider(acme.dns_provider, (*place, "dns_provider"), source)
