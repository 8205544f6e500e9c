"""Translates the TLS settings of Caddy's sites: the authority of their certificates, and client certificates."""

from typing import Final

from balancer.config.model.acme import LETS_ENCRYPT
from balancer.config.schema.acme import AUTHORITIES
from balancer.migration.authorities import Authority
from balancer.migration.caddy.blocks import Directive, inside, use_all
from balancer.migration.caddy.leftovers import leave_out
from balancer.migration.client_certificates import Demand
from balancer.migration.dns_providers import DnsProvider, of_caddy
from balancer.migration.plan import Listener, Loss, Place, Plan
from balancer.migration.words import flag, use

_AUTHORITY: Final = ("acme_ca", "ca", "dir")
_ISSUERS: Final = ("cert_issuer", "issuer")
_OPTIONS: Final = ("acme_", "cert_issuer", "dns", "email", "key_type")
_REMAINING_CHALLENGE: Final = {"disable_http_challenge": "tls", "disable_tlsalpn_challenge": "http"}
_OF_ORDERS: Final = (*_OPTIONS, "ca", "issuer", "propagation_delay", "resolvers")


def is_internal(tls: Directive, options: list[Directive]) -> bool:
    """Whether Caddy itself issues the certificates of a site."""
    lines = [tls, *tls.block] if tls.args or tls.block else options
    return any(each.name == "local_certs" or flag(each.args[:1], "internal") for each in lines)


def authority(options: list[Directive], tls: list[Directive], plan: Plan) -> Authority:
    """Return the authority that issues the certificates of sites without certificate files."""
    lines = list(inside([*(each for each in options if each.name.startswith(_OPTIONS)), *tls]))
    urls: dict[str, Place] = {}
    for each in lines:
        name = use(*each.args[:1], each.name) if each.name in _AUTHORITY and each.args else ""
        if each.name in _ISSUERS and flag(each.args[:1], "acme", "zerossl"):
            name = use(*each.args[each.args[0] == "acme" :][:2])  # a URL, or zerossl with the key of the account
        if name:
            urls.setdefault(AUTHORITIES.get(name, name), each.place)
    for url in list(urls)[1:]:
        plan.omit(urls[url], f"a listener has one authority for certificates, which is {next(iter(urls))} here")

    def value(*names: str, sign: str = "") -> str:
        found = [each for each in lines if each.name in names and each.args and sign in each.args[0]]
        same = [each for each in found if each.args[0] == found[0].args[0]]
        return use(*(word for each in same for word in (each.args[0], each.name)))

    url, place = next(iter(urls.items()), (LETS_ENCRYPT, lines[0].place))
    email, provider = value("email", "tls", sign="@"), value("acme_dns", "dns")
    use_all(
        *(each for each in lines if each.name in ("acme_dns", "dns") and each.args[:1] == [provider])
    )  # its secrets
    has_dns = [any(line.name == "dns" for line in inside(each.block)) for each in tls]
    if provider and not all(has_dns) and not any(each.name in ("acme_dns", "dns") for each in inside(options)):
        advice = f"all names of the listener now use the DNS challenge, so {provider} must have their zones"
        plan.omit(next(each.place for each in lines if each.name == "dns"), advice, Loss.BROKEN)
    roots = value("acme_ca_root", "ca_root", "trusted_roots")
    challenge = _challenge(options, tls)
    return Authority(place, url, roots, email, value("key_type"), provider, _dns(provider, lines), challenge)


def _challenge(options: list[Directive], tls: list[Directive]) -> str:
    """Return the challenge that remains if all sites disable the same one, or ""."""
    common, *sites = (
        [each.name for each in inside(lines) if each.name in _REMAINING_CHALLENGE]
        for lines in (options, *(site.block for site in tls))
    )
    disabled = [name for names in (common, *sites) for name in names] if common or all(sites) else []
    return _REMAINING_CHALLENGE[use(*disabled)] if len(set(disabled)) == 1 else ""


def _dns(provider: str, lines: list[Directive]) -> DnsProvider:
    """Translate the DNS provider. `lines` are all settings for orders."""
    found = [each for each in lines if each.name in ("acme_dns", "dns") and each.args[:1] == [provider]]
    options = [
        {"": "".join(each.args[1:2]), **{one.name: "".join(one.args[:1]) for one in each.block}} for each in found
    ]
    made = of_caddy(provider, options[0] if options else {})
    if any(other != options[0] for other in options):
        made.notes.append("`dns_provider` has the credentials of the first site, which must cover all its zones.")
    waiting = [each for each in lines if each.name in ("resolvers", "propagation_delay")]
    resolvers = dict.fromkeys(arg for each in waiting if each.name == "resolvers" for arg in each.args)
    made.wait(resolvers, next((arg for each in waiting if each.name != "resolvers" for arg in each.args), ""))
    use_all(*(waiting if made.section else ()))
    return made


def skip_orders(options: list[Directive], tls: list[Directive], plan: Plan) -> None:
    """Record that the settings for automatic certificates have no effect, because no certificate is ordered."""
    for each in (*options, *(line for one in tls for line in one.block)):
        if each.name.startswith(_OF_ORDERS):
            use_all(each)
            plan.skip(each.name, "no certificate is ordered")
    use(*(each.args[0] for each in tls if len(each.args) == 1 and "@" in each.args[0]))


def choose_version(listener: Listener, tls: list[Directive], plan: Plan) -> None:
    """Set the oldest version of TLS. `tls` has the directive `tls` of each site of the listener."""
    lines = [line for each in tls for line in each.block if line.name == "protocols"]
    for line in lines:
        flag(line.args[:1], "tls1.2", "tls1.3")
        flag(line.args[1:2], "tls1.3")
    strict = [line for line in lines if line.args[:1] == ["tls1.3"]]
    if len(strict) == len(tls):
        listener.tls["min_version"] = "1.3"
        return
    for line in strict:
        plan.omit(line.place, "other sites of its listener accept TLS 1.2, and a listener has one `tls.min_version`")


def demand(tls: Directive, plan: Plan) -> Demand | None:
    """Return the certificates that a site requires from its clients, or None."""
    found = next((each for each in tls.block if each.name == "client_auth"), None)
    if found is None:
        return None
    lines = list(inside(found.block))
    modes = [arg for each in lines if each.name == "mode" for arg in each.args[:1]]
    if modes[-1:] in (["request"], ["verify_if_given"]):
        leave_out(found, "clients are not asked for it; write `client_ca` with `client_auth: optional`", plan)
        return None
    flag(modes, "require", "require_and_verify")
    files = [arg for each in lines if flag([each.name], "trusted_ca_cert_file", "pem_file") for arg in each.args]
    pools = [each for each in lines if each.name == "trust_pool" and flag(each.args[:1], "file")]
    files += [arg for each in pools for arg in each.args[1:]]
    if len(set(files)) != 1:
        use_all(found)  # the caller closes the site
        return Demand("", found.place)
    return Demand(use(*files), found.place)
