"""Reads configurations of HAProxy. Frontends become listeners with rules, and backends become pools."""

import re
from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from balancer.migration.access_lists import refusing, tests_only_clients
from balancer.migration.haproxy import fields, settings
from balancer.migration.haproxy.cache import read_caches, switch_on
from balancer.migration.haproxy.conditions import Others
from balancer.migration.haproxy.directives import BIND, GLOBAL, KIND, account, entry
from balancer.migration.haproxy.draws import Draw, apply_draws
from balancer.migration.haproxy.leftovers import note_leftovers
from balancer.migration.haproxy.options import Options, number
from balancer.migration.haproxy.resolvers import read_resolvers
from balancer.migration.haproxy.rules import STATISTICS, Rules
from balancer.migration.haproxy.sections import Line, Section, read
from balancer.migration.haproxy.servers import pool_of, servers_of, with_one_server
from balancer.migration.haproxy.tls import TlsReader
from balancer.migration.http2 import choose_http2
from balancer.migration.layout import join_listeners
from balancer.migration.logins import close
from balancer.migration.matching import apart, both, either, given
from balancer.migration.names import clean, unique
from balancer.migration.plan import (
    Http3Offer,
    Listener,
    Loss,
    Match,
    MigrationError,
    Plan,
    Rule,
    accept_proxy_protocol,
    note_proxy,
)
from balancer.migration.source_files import SourceFiles
from balancer.migration.units import byte_size, present, size
from balancer.migration.variables import Environment
from balancer.migration.words import unused, use

_SEPARATE: Final = ("accept-proxy", "ca-file", "ca-verify-file", "crt-list", "force-tlsv13", "ssl-min-ver", "verify")
"""Addresses need separate listeners if they differ in one of these options of `bind`."""
_PORTS_MAX: Final = 100  # each port can become a listener
_MAP: Final = re.compile(
    r"%\[(?:req\.)?f?hdr\(host\)(?:,(?:lower|host_only|(?:field|word)\(1,:\)|regsub\(:[^,]*,,?\)))*"
    r",map(?:_str|(_dom))?\(([^,)]+)(?:,([\w.-]+))?\)\]$",
    re.IGNORECASE,
)
_STREAMS: Final = ("tune.h2.fe.max-concurrent-streams", "tune.h2.max-concurrent-streams")
_TIMEOUTS: Final = ("check", "client", "connect", "http-keep-alive", "http-request", "queue", "server", "tunnel")
_ONLY_HTTP: Final = (
    *(["option", name] for name in ("forwardfor", "forwarded", "http-buffer-request")),
    *([name] for name in ("compression", "errorfile", "errorfiles", "unique-id-header")),
)
"""HAProxy ignores these lines in sections for TCP."""
_REFERRED_TO: Final = ("cache", "defaults", "http-errors", "resolvers", "userlist")

_BY_NAME: Final = "only the server name of a TLS client can choose the pool of a TCP connection"


def read_haproxy(files: SourceFiles, environment: Environment) -> Plan:
    """Return the plan for a configuration of HAProxy. Raises MigrationError."""
    sections = read(files, environment, KIND)
    # Only a complete pass shows which words are left over. If they must close a part, another pass does that.
    while True:
        reader = _Reader(sections, Plan("HAProxy"), files)
        if not note_leftovers(reader.read(), reader.plan):
            return reader.plan


class _Reader:
    def __init__(self, sections: list[Section], plan: Plan, files: SourceFiles) -> None:
        self.plan = plan
        self._sections = sections
        self._changes_client_fields = settings.changes_client_fields(sections)
        self._files = files
        self._tls = TlsReader(sections, files, plan)
        self._globals = self._tls.globals
        self._backends = self._named("backend", "listen")
        self._users, self._pages = self._named("userlist"), self._named("http-errors")
        self._used: dict[int, Section] = {}  # the frontends and backends that reach the result

    def _named(self, *kinds: str) -> dict[str, Section]:
        return {section.name: section for section in self._sections if section.kind in kinds}

    def read(self) -> list[Section]:
        """Fill the plan. Returns the sections whose lines have an effect. Raises MigrationError."""
        plan = self.plan
        for section in self._sections:
            plan.sites[section.heading] = section.place
            for line in section.lines:
                plan.enclose(section.place, line.place)
        for section in self._sections:
            if section.kind in ("frontend", "listen"):
                self._frontend(section)
            account(KIND, [section.kind], Line(section.kind, [], section.place), plan)
        if not plan.listeners and not plan.streams:
            name = self._files.name(self._files.main)
            raise MigrationError(f"{name}: nothing to import: there is no frontend with a backend")
        settings.read_globals(self._globals, plan)
        if not any(listener.secure for listener in (*plan.listeners, *plan.streams)):
            self._globals.ignore(["ssl-default-bind-options"])
        used = list(self._used.values())
        for section in used:  # HAProxy ignores the settings that do not suit the kind or the mode of a section
            for name in _TIMEOUTS:
                section.timeout(name)
            section.ignore(*(_ONLY_HTTP if section.mode == "tcp" else ()), *[["maxconn"]] * (section.kind == "backend"))
        others = read_caches([*self._named("cache").values()], plan)
        others += read_resolvers(self._named("resolvers"), used, plan)
        join_listeners(plan)
        layers = {id(layer): layer for section in used for layer in section.layers}
        return [self._globals, *self._with_effect([*others, *layers.values()])]

    def _with_effect(self, others: list[Section]) -> list[Section]:
        """Return `others`, and the lists of users and pages that are in use. Add notes for the unused sections."""
        lists = [section for section in self._sections if section.kind in ("http-errors", "userlist")]
        found = others + [each for each in lists if any(unused(line.args) != line.args for line in each.lines)]
        chosen = {name for each in self._used.values() for line in each.all("use_backend") for name in line.args[:1]}
        for section in self._named("backend").values():
            chooses = section.name in chosen or "%[" in "".join(chosen)
            if id(section) not in self._used and section.all("server", "server-template") and chooses:
                self.plan.omit(section.place, "no route leads to it")
            elif id(section) not in self._used and not section.all("stick-table"):
                self.plan.skip(f"backend {section.name}", "no part of the result uses it")
        for section in self._sections:
            if section.kind in _REFERRED_TO and not any(section is each for each in found):
                self.plan.skip(f"{section.kind} {section.name}".rstrip(), "no part of the result uses it")
        return found

    def _frontend(self, section: Section) -> None:
        """Add the listeners for a `frontend` or `listen` section.

        Each port gets its own listener. Addresses with the same port, but different special options, get separate
        listeners, too.
        """
        reason = "" if section.all("bind") else "it has no `bind`"
        if section.disabled:
            reason = "it is disabled"
        if section.kind == "listen" and not section.all("bind") and not section.disabled:
            return  # other sections can use it as a backend
        if _shows_only_state(section):
            reason = (
                "this listener is left out; `balancer status` and the admin API show the state: `admin` of the file"
            )
        if reason:
            self.plan.omit(section.place, reason)
            return
        if section.defaults is None and not section.all("mode"):
            self.plan.advise("Without `defaults`, sections are read as `mode http`. HAProxy's own default is `tcp`.")
        groups: dict[tuple[bool, str, str], tuple[list[str], list[Line]]] = {}
        quic: list[tuple[Line, list[tuple[str, str]], str]] = []
        for line in section.all("bind"):
            found = Options(line.args[1:])
            own = [each for each in found.pairs if each[0] in _SEPARATE or BIND.guard(entry(BIND, each))]
            bound = list(self._addresses(line, found))
            if over_udp := list(self._addresses(line, found, quic=True)):
                quic.append((line, over_udp, str(own)))
            if len(bound) > _PORTS_MAX:
                advice = f"write listeners for these {len(bound):,} ports; the import takes at most {_PORTS_MAX}"
                self.plan.omit(line.place, advice, Loss.BROKEN)
            if not 0 < len(bound) <= _PORTS_MAX:
                use(*line.args)
                continue
            for address, port in bound:
                addresses, lines = groups.setdefault((found.flag("ssl"), port, str(own)), ([], []))
                addresses += [address] * (address not in addresses)
                lines += [line] if line not in lines else []
        for (secure, port, _), (addresses, lines) in groups.items():
            listener = Listener(clean(section.name, "web"), addresses, secure=secure, place=section.place)
            self._add(listener, int(port) if port.isdigit() else 0, lines, section)
        for line, bound, demands in quic:
            twins = [address for address, port in bound if address in groups.get((True, port, demands), ([], []))[0]]
            self._offer_http3(section, line, twins)

    def _offer_http3(self, section: Section, line: Line, addresses: list[str]) -> None:
        """`addresses` are those of the QUIC `line` that `section` also binds for TCP, with the same restrictions."""
        if self._globals.all("no-quic") or self._globals.value("tune.quic.listen") == "off":
            return
        if any(each.args[:1] not in (["accept"], ["send-retry"]) for each in section.all("quic-initial")):
            self.plan.omit(line.place, "HTTP/3 is left out: `quic-initial` refuses clients, and has no counterpart")
        elif addresses:
            self.plan.http3 |= dict.fromkeys(addresses, Http3Offer(line.place))
        else:
            needs = "a `bind` for HTTPS in this section, with the same address and restrictions"
            self.plan.omit(line.place, f"HTTP/3 is left out: it needs {needs}")

    def _addresses(self, line: Line, options: Options, *, quic: bool = False) -> Iterator[tuple[str, str]]:
        """Yield the addresses of a `bind` line for TCP or for `quic`, as we write them, each with its port."""
        options.take("v4v6", "v6only")
        for text in use(*line.args[:1]).split(","):
            if text.startswith(("quic4@", "quic6@")) is not quic:
                continue
            text = re.sub(r"^quic6@\*?(?=:[^:]*$)", "::", text)
            text = re.sub(r"^(?:ipv[46]|quic[46]|(?:mp)?tcp[46]?)@", "", text)
            if text.startswith(("/", "unix@", "abns@")):
                if text.startswith("abns@"):
                    self.plan.omit(line.place, "this abstract socket becomes a file", Loss.BROKEN)
                yield f"unix:{text.removeprefix('unix@')}", ""
                continue
            host, _, port = text.rpartition(":")
            # On Linux, such an address also gets the clients of IPv4, unless another line has the port.
            binds = [each.args[0] for section in self._sections for each in section.all("bind") if each.args]
            is_alone = sum(each.endswith(f":{port}") for each in ",".join(binds).split(",") if "quic" not in each) == 1
            is_dual = host in ("::", "[::]") and "v6only" not in options and ("v4v6" in options or is_alone)
            for name in ["[::]", "0.0.0.0"] if is_dual else [host]:
                name = {"": "0.0.0.0", "*": "0.0.0.0", "localhost": "127.0.0.1"}.get(name, name)
                first, _, last = port.partition("-")
                ports = range(int(first), int(last) + 1) if first.isdigit() and last.isdigit() else [port]
                for each in map(str, ports):
                    yield f"[{name}]:{each}" if ":" in name and not name.startswith("[") else f"{name}:{each}", each

    def _add(self, listener: Listener, port: int, lines: list[Line], section: Section) -> None:
        """Add a listener for `lines`, which are `bind` lines of `section`."""
        names = ["".join(line.args[:1]) for line in section.all("use_backend")] + [section.value("default_backend")]
        backends = [self._backends[name] for name in names if name in self._backends]
        # If the section or one of its backends uses HTTP, the listener uses HTTP.
        is_stream = all(each.mode != "http" for each in (section, *backends))
        self._others = Others(
            self._users, self._backends, self._pool, self.plan, self._files, listener, port, is_stream
        )
        self._current = section
        settings.add_shared(listener, section, self._globals, self.plan, tcp=is_stream)
        if is_stream:
            made = _tcp_settings(self._rules(section), section, self.plan)
            if "tcp" not in made:
                self.plan.omit(section.place, "has no backend")
                return
            listener.settings = made | listener.settings
            self.plan.streams.append(listener)
        else:
            listener.name = {80: "http", 443: "https"}.get(port, listener.name)
            settings.add_http(listener, section, self._globals, self.plan)
            pages = settings.error_pages(section, self._pages, self.plan)
            listener.settings |= present(error_pages=pages)
            listener.rules = self._rules(section)
            settings.pass_client_fields(listener, port, section, self.plan, are_changed=self._changes_client_fields)
            self.plan.listeners.append(listener)
        self._used[id(section)] = section
        self._bind(listener, lines)
        for line in self._others.behind_proxy[:1]:
            note_proxy(listener, line.place, self.plan)

    def _bind(self, listener: Listener, lines: list[Line]) -> None:
        tcp, (found, *others) = listener.settings.get("tcp"), [Options(line.args[1:]) for line in lines]
        protocols = found.take("alpn" if listener.secure else "proto") or ("" if found.flag("no-alpn") else None)
        streams = next(filter(None, [self._globals.parsed([name], number) for name in _STREAMS]), "")
        if tcp is None:
            choose_http2(listener, wanted=None if protocols is None else "h2" in protocols, streams=str(streams))
        elif listener.secure and protocols:
            pools = tcp if isinstance(tcp, dict) else {"pool": tcp}
            listener.settings["tcp"] = {**pools, "alpn": protocols.split(",")}
        settings.limit(listener, "max_connections", found.parsed("maxconn", number))
        for each in (found, *others):
            each.agree(found, "accept-proxy", *(() if each is found else ("alpn", "no-alpn", "proto", "maxconn")))
            each.take(*(() if listener.secure else ("alpn", "no-alpn", "crt")))  # they need `ssl`
        if listener.secure:
            self._tls.secure(listener, lines)
        if "accept-proxy" in found:
            accept_proxy_protocol(listener, [])
        defaults = self._globals.all("ssl-default-bind-options") if listener.secure else []
        ignored = ("no", *(() if listener.bind[0].startswith("unix:") else ("unix-bind",)))
        parts = [(BIND, [*each], line) for line in lines for each in Options(line.args[1:]).pairs]
        parts += [(BIND, [*each], line) for line in defaults for each in Options(line.args).pairs]
        parts += [(GLOBAL, [line.name, *line.args], line) for line in self._globals.lines if line.name not in ignored]
        reasons = [(line, account(table, words, line, self.plan)) for table, words, line in parts]
        for line, reason in (*reasons, *((line, line.reason) for line in (*lines, *self._globals.lines))):
            if reason:
                close(listener, line.place, reason, self.plan)

    def _pool(self, name: str) -> str | None:
        """Add the pool for the backend `name`, and return the pool's name. Return None if the backend does not exist.

        Servers without a port use the port of the listener. So their backend gets a separate pool for each port.
        """
        section = self._backends.get(name)
        if section is None:
            return None
        self._used[id(section)] = section
        return self._add_pool(section)

    def _add_pool(self, section: Section, *, weighted: bool = True) -> str:
        tcp = self._others.is_stream
        port = self._others.port or (0 if tcp else 80)
        pool = pool_of(section, self._tls, port, self.plan, tcp=tcp)
        if any(each.option("http-buffer-request") for each in (self._current, section)) and not tcp:
            most = size(self._globals.value("tune.bufsize")) or settings.BUFFER_BYTES
            pool.settings["buffer_requests"] = byte_size(most)
        for backend in pool.settings["backends"]:
            if not weighted and isinstance(backend, dict):
                backend.pop("weight", None)
        wanted = clean(section.name, "pool")
        others = {name for name, other in self.plan.pools.items() if name.startswith(wanted) and other != pool}
        name = unique(wanted, others)
        self.plan.pools.setdefault(name, pool)
        return name

    def _rules(self, section: Section) -> list[Rule]:
        own = Rules(section, self._others)
        routed: list[Rule] = []
        draws: list[Draw] = []
        for line in section.all("use_backend"):
            condition, reason, chance = own.choice(line)
            if condition is False or not line.args or not chance:
                continue
            match = Match() if isinstance(condition, bool) else condition
            chosen = None if reason else self._by_map(line.args[0], match)
            for name, where in chosen or ():
                if chance == 1:
                    routed += self._to_backend(name, where, line)
                else:
                    draws.append(Draw(len(routed), chance, where, self._to_backend(name, Match(), line), line.place))
            # The backend of this line is unknown. Refuse its requests, so that they do not reach a wrong backend.
            if chosen is None:
                routed.append(own.refused(line.place, match, reason or "write a route for each backend"))
        default = section.last("default_backend")
        if default is not None and default.args:
            routed += self._to_backend(use(default.args[0]), Match(), default)
        elif section.kind == "listen" and section.all("server", "server-template", "dispatch"):
            routed += self._to_backend(section.name, Match(), Line("listen", [], section.place), own=own)
        else:  # without a default backend, HAProxy answers all other requests with 503
            routed.append(Rule(Match(), {"respond": {"status": 503}}, place=section.place, name="no-backend"))
        apply_draws(draws, routed, self.plan)
        for name, other in own.fallbacks.items():
            self._fall_back(routed, name, other or section.value("default_backend"))
        made = own.applied(routed)
        switch_on(made, self.plan)
        for rule in made:
            rule.site = section.heading
            fields.restore(rule, section.place, self.plan)
        return made

    def _fall_back(self, routed: list[Rule], name: str, other: str) -> None:
        """Let the backend `other` serve while the backend `name` has no servers."""
        section = self._backends.get(other)
        if section is None or name not in self._backends:
            return
        rules, pool = Rules(section, self._others), self._pool(name)
        self._used[id(section)] = section
        answers = [rule for rule in rules.answers if rule.name != STATISTICS]  # `defaults` give it to all backends
        has_rules = answers or rules.guards or section.all("use-server")
        if has_rules or self._others.is_stream:
            reason = "only a route has a `fallback`, and only one, without rules of its own"
            self.plan.omit(section.place, f"it does not replace {name}: {reason}", Loss.BROKEN)
            return
        for line, _, _ in rules.changes:
            self.plan.omit(line.place, f"it does not apply while this backend replaces {name}")
        for rule in routed:
            if rule.action.get("pool") == pool:
                rule.settings["fallback"] = self._pool(other)

    def _to_backend(self, name: str, match: Match, line: Line, *, own: Rules | None = None) -> list[Rule]:
        """Return the rules for the requests that `line` sends to the backend `name`.

        They include the backend's own rules, unless the caller passes these as `own`, and applies them itself.
        """
        section, listener = self._backends.get(name), self._others.listener
        if section is None or section.disabled or (section.value("mode") == "tcp" and not self._others.is_stream):
            cause = "" if section is None or section.disabled else ": it has `mode tcp`, and the frontend `mode http`"
            self.plan.omit(line.place, f"there is no backend {name} in use for it{cause}", Loss.BROKEN)
            return [Rule(match, {"respond": {"status": 503}}, place=line.place)]
        pool = self._pool(name)
        made = [Rule(Match(), {"pool": pool}, place=line.place)]
        rules = own or Rules(section, self._others)
        made = [*self._to_servers(section, rules), *made]
        if own is None:
            made = rules.applied(made)
        if not self._others.is_stream:
            listener.settings |= present(forwarded=section.option("forwarded") is not None)
            usual = listener.settings.get("error_pages", {})
            pages = usual | settings.error_pages(section, self._pages, self.plan)
            for rule in made:
                rule.settings |= settings.compression(section) | present(error_pages=pages != usual and pages)
                fields.set_aside(rule)
        return [rule.copy(both(match, rule.match)) for rule in made]

    def _to_servers(self, section: Section, rules: Rules) -> Iterator[Rule]:
        """Yield a rule for each `use-server` line. Its pool has only that server, which serves even with weight 0."""
        servers = {line.args[0]: (line, options) for line, options in servers_of(section) if line.args}
        for line in section.all("use-server"):
            condition, reason, _ = rules.choice(line)
            if condition is False:
                continue
            server, options = servers.get("".join(line.args[:1]), (None, Options()))
            if reason or server is None:
                yield rules.refused(line.place, condition, reason or "write a route and a pool for each server")
            elif not options.flag("disabled"):
                self.plan.remark("If the server of a `use-server` line is down, its requests go to no other server.")
                pool = self._add_pool(with_one_server(section, server), weighted=False)
                yield Rule(Match() if condition is True else condition, {"pool": pool}, place=line.place)

    def _by_map(self, text: str, match: Match) -> list[tuple[str, Match]] | None:
        """Return the backends that a `use_backend` line can choose, each with its condition.

        The line names either one backend, or a map file from hosts to backends. Returns None if this file is missing.
        """
        if "%[" not in text:
            return [(text, match)]
        found = _MAP.match(text)
        path = next(iter(self._files.included(found[2])), "") if found is not None else ""
        if found is None or not path:
            return None
        made: list[tuple[str, Match]] = []
        for words in map(str.split, self._files.read(path).splitlines()):
            if len(words) > 1 and not words[0].startswith("#"):
                hosts = [words[0], f"*.{words[0]}"] if found[1] else [re.sub(r":\d+$", "", words[0])]
                made.append((words[1], both(match, Match(hosts=hosts))))
        return [*made, *([(found[3], match)] if found[3] else [])]


def _shows_only_state(section: Section) -> bool:
    """Whether a frontend has statistics or metrics, and nothing else that clients need."""
    words = {word for line in section.all("http-request", "redirect") for word in line.args}
    serves = section.all("server", "server-template", "default_backend", "use_backend", "monitor-uri")
    return bool(section.all("stats") or "prometheus-exporter" in words) and not (serves or {"return", "scheme"} & words)


def _for_known_names(rules: list[Rule]) -> Iterator[Rule]:
    """Leave out the rules that reject unknown server names. A listener without a default pool does this by itself."""
    has_pools = False
    known = Match()
    for rule in rules:
        rejects = "respond" in rule.action
        if rejects and has_pools and not given(rule.match):
            return
        has_pools |= "pool" in rule.action
        spared = either(rule.match.excluded)
        if rejects and not known.hosts and [*given(rule.match), *given(spared)] == ["excluded", "hosts"]:
            known = spared
        elif "pool" not in rule.action:
            yield rule
        elif not apart(known, rule.match):
            yield rule.copy(both(known, rule.match))


def _tcp_settings(rules: list[Rule], section: Section, plan: Plan) -> dict[str, Any]:
    """Return the settings of a TCP listener that has the same effect as `rules`. Empty if there is no backend.

    A listener accepts the same clients for all of its pools. So if the backends accept different clients, the listener
    refuses all clients until the user decides.
    """
    shared: list[Match] = []
    own: list[Match] = []  # the access rules that apply only to the next backend
    accepted: list[dict[str, list[str]]] = []  # the clients that each backend accepts
    reasons: list[tuple[Rule, str]] = []
    names: dict[str, str] = {}
    usual = ""
    deciding = [rule for rule in rules if rule.action.get("respond", {}).get("status") != 503]
    for rule in _for_known_names(deciding):
        pool, rest = rule.action.get("pool"), replace(rule.match, hosts=[])
        if pool is None and tests_only_clients(rest):
            (own if names or rule.match.hosts else shared).append(rest)
        elif pool is None:
            reasons.append((rule, "only the address of a client can decide; write `allow` and `deny`"))
        elif given(rest) and pool == rules[-1].action.get("pool"):
            plan.omit(rule.place or section.place, _BY_NAME, Loss.BROKEN)
        elif given(rest):
            reasons.append((rule, _BY_NAME))
        else:
            names = {**dict.fromkeys(rule.match.hosts, pool), **names}
            usual = usual if rule.match.hosts else pool
            accepted.append(refusing([*shared, *own], plan))
            own = []
            if usual:  # later rules get no connections
                break
    if any(each != accepted[0] for each in accepted):
        reasons.append((Rule(rules[0].match, {}, place=section.place), "its backends accept different networks"))
    for rule, reason in reasons:
        plan.omit(rule.place or section.place, f"{reason}, so the listener accepts no clients", Loss.CLOSED)
    tcp = usual if usual and not names else present(server_names=names, pool=usual)
    if not tcp:
        return {}
    access = {"deny": ["all"]} if reasons else accepted[0]
    return {"tcp": tcp, **access}
