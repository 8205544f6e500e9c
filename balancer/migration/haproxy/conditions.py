"""Converts the conditions of HAProxy (ACLs) into conditions of our configuration (its manual, section 7)."""

import operator as op
import re
from collections.abc import Callable, Mapping
from fractions import Fraction
from itertools import pairwise
from typing import Final

from msgspec import Struct

from balancer.config.checks.foreign_variables import translated, with_decoded_parameters
from balancer.config.model.network_lists import FILE
from balancer.migration.conditions import (
    Condition,
    UnsupportedConditionError,
    all_of,
    any_of,
    compared,
    methods,
    opposite,
    with_escapes_kept,
)
from balancer.migration.haproxy.logins import Asked
from balancer.migration.haproxy.new_paths import NewPath, after_changes, possible
from balancer.migration.haproxy.rate_limits import BODY, MARK, RATE, Counted
from balancer.migration.haproxy.sections import Line, Section
from balancer.migration.haproxy.values import OF_HOST
from balancer.migration.matching import negated
from balancer.migration.patterns import UnsupportedPatternError, escaped
from balancer.migration.plan import Listener, Match, MigrationError, Plan
from balancer.migration.source_files import SourceFiles
from balancer.migration.words import use
from balancer.protocols.http1.network_text import entries_in, parse_networks

_FETCH: Final = re.compile(
    r"([\w.-]+?)(?:_(beg|end|sub|dir|dom|reg|len|cnt|str|ip))?(?:\(([^)]*)\))?"
    r"((?:,(?:lower|upper|url_dec|field\(1,:\)|host_only|debug))*)$"
)
"""Matches a criterion. The groups are its name, match method and arguments, and converters that can be ignored."""
_TEXT_SUFFIXES: Final = ("beg", "end", "sub", "dir", "dom", "reg", "str")
_METHODS: Final = (*_TEXT_SUFFIXES, "", "found", "bool", "len", "cnt", "ip", "int", "bin")
_SIZE: Final = re.compile(r"(?i)req\.body_(?:size|len)|(?:req\.)?f?hdr(?:_val)?\(content-length\)")
_PREDEFINED: Final[dict[str, Condition]] = {
    "LOCALHOST": Match(client=["127.0.0.0/8", "::1"]),
    **dict.fromkeys(("always_true", "TRUE", "HTTP", "HTTP_1.1", "HTTP_URL_SLASH", "WAIT_END"), True),
    **dict.fromkeys(("always_false", "FALSE", "HTTP_1.0", "METH_TRACE", "METH_CONNECT"), False),
    **{f"METH_{name}": Match(methods=[name]) for name in ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH")},
}
_LOAD: Final = re.compile(
    r"(?:src|sc\d?|be|fe|srv)_\w*(?:rate|cnt|cur|conn|free|queue|gp[ct]\d?)|nbsrv|connslots|(?:avg_)?queue|srv_is_up"
)
"""Criteria whose result depends on the number of connections, requests or servers."""
_PROTOCOL: Final = re.compile(r"req[._](?:ssl_hello_type|ssl_ver|proto_http|len)|REQ_CONTENT", re.IGNORECASE)
_PLENTY: Final = ("nbsrv", "connslots", "be_conn_free", "srv_conn_free", "srv_is_up")
_ALIASES: Final = {"urlp": "url_param", **dict.fromkeys(("req.ssl_sni", "req_ssl_sni"), "ssl_fc_sni")}
_FAMILIES: Final = {"header": "headers", "cookie": "cookies", "query": "query"}
_LISTS: Final = ("connection", "upgrade", "accept-encoding", "x-forwarded-for", "via", "cache-control", "te")
"""For these header fields, `hdr` compares each part of the list separately."""
_CLIENTS: Final = "write `rate_limits`, which can count all requests or connections of a client, and not its errors"
_SERVERS: Final = "write `fallback` of the route, or `queue_max` of the pool"
_STATUS: Final = "all responses get the field, also errors, unless it is Cache-Control; write `error_pages` for errors"
UNCHANGED: Final = "unchanged in "
"""Before the name of a variable, this is the key for the part of the request that was unchanged when it was set."""
_COMPARISONS: Final = {"eq": op.eq, "ge": op.ge, "gt": op.gt, "le": op.le, "lt": op.lt}


class Refusal(Struct):
    """The parts of a rule's condition that our conditions cannot express.

    - `logins`: the rule refuses a client unless it passes one of these logins.

    - `rates`: the rule refuses clients that exceed these rates, or requests that exceed these sizes.

    - `unknown`: reasons why criteria have no counterpart. The condition includes all requests that may meet these
      criteria.

    - `load`: advice for criteria that depend on the load. These criteria are evaluated as in normal operation.

    - `chance`: the part of the requests with the condition for which the rule chooses its backend, because of `rand`.

    - `servers`: the rule chooses a backend by the number of available servers in these backends.

    With `suspect`, the condition is evaluated for a client that has no login and sends too many requests. If
    `exceeded` is set, the client exceeds only this limit. With `allows`, the rule lets requests pass. It must then
    apply only to requests that certainly meet the condition.
    """

    suspect: bool = True
    allows: bool = False
    refuses: bool = False  # the rule answers with an error
    chooses: bool = False  # the rule chooses a backend
    changed_field: str = ""  # the field that the rule sets, in lower case
    exceeded: Counted | None = None

    tests_field: bool = False  # the condition tests whether a response has `changed_field`
    logins: list[Asked] = []
    rates: list[Counted] = []
    unknown: list[str] = []
    load: list[str] = []
    servers: list[str] = []
    chance: Fraction = Fraction(1)

    @property
    def reasons(self) -> list[str]:
        """The reasons why only a rule that refuses clients can use this condition. Empty if every rule can use it."""
        return self.unknown + ["only refusals can check a login, a rate or a size"] * bool(self.logins + self.rates)


class Others(Struct):
    """The context of a listener's rules: the objects that they refer to, and facts about the listener."""

    users: Mapping[str, Section]  # the lists of users
    backends: Mapping[str, Section]
    pool: Callable[[str], str | None]  # adds the pool for a backend, and returns its name
    plan: Plan
    files: SourceFiles
    listener: Listener
    port: int  # the port of the listener, or 0 if it is unknown
    is_stream: bool  # the listener is for TCP
    variables: dict[str, str] = {}  # variables whose value is the same for all requests
    new_paths: list[NewPath] = []  # the changes of the path in the frontend
    forwarding: Line | None = None  # `option forwardfor` of the frontend
    behind_proxy: list[Line] = []  # lines that read the header fields of a proxy in front of HAProxy


class Acls:
    """The named conditions of a section. If several lines have the same name, one of them must match.

    `variables` has two kinds of entries. A key with a dot is a variable that has the same value for all requests. A key
    without a dot names a part of the request, such as a header field, that an earlier rule has changed.
    """

    def __init__(self, section: Section, others: Others, variables: dict[str, str], new_paths: list[NewPath]) -> None:
        self._definitions: dict[str, list[list[str]]] = {}
        for line in section.all("acl"):
            self._definitions.setdefault("".join(line.args[:1]), []).append(line.args)
        self._section = section
        self._others = others
        self._variables = variables
        self._new_paths = new_paths
        self._refusal = Refusal()  # collects the untranslated parts of the current rule's condition
        self._so_far: Condition = True  # the earlier criteria that must hold together with the current one
        self._is_needed = False  # whether the whole condition fails without the current criterion
        self._spares = False  # whether the current criterion is an exception from a refusal

    def parse(self, words: list[str], refusal: Refusal) -> Condition:
        """Parse a condition that begins with `if` or `unless`. `refusal` collects the untranslated parts."""
        if not words:
            return True
        self._refusal = refusal
        use(*words)  # each word is a part of the result, or its criterion is in `refusal.unknown`
        found = self._alternatives(words[1:], inverted=words[0] == "unless")
        return opposite(found) if words[0] == "unless" else found

    def _alternatives(self, words: list[str], *, inverted: bool) -> Condition:
        alternatives: list[Condition] = []
        current: Condition = True
        negate = False
        terms = re.sub(r"\{[^}]*\}", " x ", " ".join(words).replace("!", "")).split()
        is_conjunction = {"||", "or", "OR"}.isdisjoint(words) and (not inverted or len(terms) == 1)
        rest = iter(words)
        for word in rest:
            if word in ("||", "or", "OR"):
                alternatives.append(current)
                current = True
                continue
            name = word.lstrip("!")
            negate = negate != ((len(word) - len(name)) % 2 == 1)
            if not name:
                continue
            self._spares = negate != inverted
            self._so_far = current
            lines = self._definitions.get(name, [[name, name]])
            use(*(word for line in lines for word in line))
            tests = [line[1:] for line in lines]
            if name.startswith("{"):
                tests = [[*([name[1:]] if len(name) > 1 else []), *iter(lambda: next(rest, "}"), "}")]]
            self._is_needed = is_conjunction and len(tests) == 1
            found = any_of([self._tested(each) for each in tests])
            current = all_of(current, opposite(found) if negate else found)
            negate = False
        return any_of([*alternatives, current])

    def _tested(self, words: list[str]) -> Condition:
        """Parse one criterion. If it has no counterpart, return the safe result.

        The safe result never lets additional requests through. It makes a deny rule match more requests, and an allow
        rule match fewer.
        """
        try:
            return self._one(words or ["an empty criterion"])
        except (UnsupportedConditionError, UnsupportedPatternError, MigrationError) as error:
            is_pattern = isinstance(error, UnsupportedPatternError)
            self._refusal.unknown.append(f"its pattern has no counterpart: {error}" if is_pattern else str(error))
            return self._spares == self._refusal.allows

    def _flags(self, words: list[str], *, of_clients: bool) -> tuple[str, bool, list[str]]:
        """Return the method, whether case is ignored, and the patterns. The flags end at the first pattern."""
        method, ignore_case, is_map, patterns = "", False, False, []
        rest = iter(words)
        for word in rest:
            if word == "--" or not word.startswith("-"):
                patterns += [*([] if word == "--" else [word]), *rest]
            elif word == "-i":
                if patterns and not ignore_case:
                    raise UnsupportedConditionError("`-i` applies only to some of its patterns")
                ignore_case = True
            elif word == "-m":
                method = next(rest, word)
            elif word == "-f" and of_clients and not is_map and method in ("", "ip"):
                patterns.append(self._network_file(next(rest, "")))
            elif word == "-f":
                patterns += [line.split()[0] if is_map else line for line in self._listed(next(rest, ""))]
            elif word == "-u":  # an ID for the command line of HAProxy
                next(rest, "")
            elif word not in ("-n", "-M"):
                raise UnsupportedConditionError(f"the flag `{word}` has no counterpart")
            is_map = is_map or word == "-M"
        if method not in _METHODS:
            raise UnsupportedConditionError(f"`-m {method}` has no counterpart")
        return method, ignore_case, patterns

    def _one(self, words: list[str], unchanged: str = "") -> Condition:
        criterion = words[0]
        method, ignore_case, patterns = self._flags(words[1:], of_clients=criterion == "src")
        if "-f" in words and not patterns:  # the pattern file is empty, so no request matches
            return False
        is_number = method == "int" or "hdr(" not in criterion
        if _SIZE.fullmatch(criterion) and is_number and (exceeds := self._limit(BODY, "", patterns)) is not None:
            return exceeds
        if is_number and _SIZE.fullmatch(criterion) and "hdr" in criterion and patterns in (["gt", "0"], ["ge", "1"]):
            return Match(headers_regex={"Content-Length": "0*[1-9][0-9]*"})
        found = _FETCH.match(criterion)
        if found is None:
            raise UnsupportedConditionError(f"{criterion} has no counterpart")
        name, suffix, argument, converters = found[1], found[2] or "", found[3] or "", found[4]
        if not (patterns or method) and (suffix in _TEXT_SUFFIXES or name == "src"):
            return False  # HAProxy warns that such a criterion never matches
        may_divide = self._refusal.chooses and self._is_needed and not self._others.is_stream
        if name == "rand" and may_divide and not (unchanged or suffix or converters) and method in ("", "int"):
            chance = _chance(argument, patterns)  # a variable is left out, because several rules can share its draw
            self._refusal.chance *= 1 - chance if self._spares else chance
            return not self._spares
        if name == "var" and self._variables.get(argument):
            unchanged = self._variables.get(UNCHANGED + argument, "")
            return self._one([self._variables[argument] + converters, *words[1:]], unchanged)
        if name == "res.hdr" and argument.lower() == self._refusal.changed_field and "cnt" in (suffix, method):
            self._refusal.tests_field = True
            return _includes(patterns, 0)
        if name == "res.hdr" and argument.lower() == self._refusal.changed_field and method == "found":
            self._refusal.tests_field = True
            return False  # the result is for a response without the field
        ignore_case = ignore_case or ",lower" in converters or ",upper" in converters
        is_plain = (method or suffix) in ("", "str", "int", "ip", "bool") or name == "always_true"
        patterns = [each.upper() for each in patterns] if name == "method" and ignore_case else patterns
        fixed = self._fixed(name, argument, patterns) if is_plain or _LOAD.fullmatch(name) else None
        if fixed is not None:
            return fixed
        method = method or suffix
        subject = _subject(name, argument, is_prefix=method == "beg" and "?" not in "".join(patterns))
        _check_converters(criterion, converters, subject)
        subject = subject if ",url_dec" in converters else with_escapes_kept(subject, patterns)
        if subject[0] in ("host", "path"):  # many files repeat this flag between patterns, where it matches nothing
            patterns = [each for each in patterns if each != "-i"]
        parts = {"host": "header host", "headers": f"header {subject[1].lower()}", "cookies": "header cookie"}
        part = parts.get(subject[0], "path" if re.search("path|target", " ".join(subject)) else subject[0])
        if _ALIASES.get(name, name) == "ssl_fc_sni":  # no rule changes the server name of TLS
            if name == "ssl_fc_sni" and not self._others.listener.secure:
                return False
            if not self._others.is_stream:
                self._others.plan.remark("Conditions on the server name of TLS (SNI) test the Host field here.")
        elif part != unchanged and name != "capture.req.uri":
            if subject[0] == "path" and self._new_paths and not unchanged and method in ("", *_TEXT_SUFFIXES):
                changes = possible(self._new_paths, self._so_far)
                return after_changes(changes, method or "str", patterns, ignore_case=ignore_case)
            self._check_unchanged(part)
        if subject[0] == "host":
            subject = self._host(method, patterns)
        if method == "cnt" and subject[0] == "host":
            return _includes(patterns, 1)  # always 1: the balancer refuses requests with no host or several
        if method == "cnt" and patterns in (["0"], ["eq", "0"]):
            return negated(compared(subject, "found", [], ignore_case=False))
        if method in ("len", "cnt", "ip", "int", "bin", "bool") or (method == "found" and patterns):
            raise UnsupportedConditionError(f"{criterion} has no counterpart")
        kind = method or ("str" if patterns else "found")
        is_list = argument.lower() in _LISTS or (self._refusal.refuses and not self._spares)
        if subject[0] == "headers" and kind == "str" and patterns and is_list and name in ("hdr", "req.hdr"):
            kind, patterns = "reg", [f"^(?:.*,\\s*)?{escaped(each)}(?:\\s*,.*)?$" for each in patterns]
        return compared(subject, kind, patterns, ignore_case=ignore_case)

    def _host(self, method: str, patterns: list[str]) -> tuple[str, str]:
        """Return the subject for a test of the host. It is the whole field if a port tells sites apart."""
        ports = [found for each in patterns if (found := re.fullmatch(r"(.*):(\d+)\$?", each))]
        usual = ("80", "443") if method in ("", "str", "end", "dom") else ()
        if any(found[1] not in patterns and not (found[1] and found[2] in usual) for found in ports):
            return "values", "{header.Host}"
        if method in ("end", "dom") and all("." in each and each[0].isalnum() for each in patterns):
            self._others.plan.remark("A host tested by `end` or `dom` matches only this name and its subdomains.")
        return "host", ""

    def _check_unchanged(self, part: str) -> None:
        if part in self._variables:
            raise UnsupportedConditionError(f"an earlier rule changes the {part}")

    def _fixed(self, name: str, argument: str, patterns: list[str]) -> Condition | None:
        """Return the condition for a criterion, or None if the criterion is a comparison of texts."""
        if name in _PREDEFINED and not patterns:
            self._refusal.load += ["all requests count as HTTP/1.1"] * name.startswith("HTTP_1")
            return _PREDEFINED[name]
        secure = self._others.listener.secure
        known = {"ssl_fc": secure, "ssl_fc_has_sni": secure, "ssl_c_verify": 0, "dst_port": self._others.port}
        if name == "dst_port" and not self._others.port:
            raise UnsupportedConditionError("the port of the listener is unknown")
        if name in known:  # `ssl_c_verify` is always 0, because the balancer refuses invalid certificates
            return _includes(patterns or ["gt", "0"], known[name])
        if name in ("ssl_c_used", "ssl_fc_has_crt") and patterns in ([], ["1"]):
            return Match(values={"{tls.verify}": "SUCCESS"}) if secure else False
        if name == "src":
            self._check_unchanged("src")
            return Match(client=[each for each in patterns if each != "eq"])
        if name == "method":
            return methods(patterns)
        if name == "status":
            self._refusal.load.append(_STATUS)
            return _includes(patterns, 200)
        if name in ("http_auth", "http_auth_group"):
            if not self._spares:
                raise UnsupportedConditionError("only clients without a login can be refused")
            self._refusal.logins.append((argument, tuple(patterns)))
            return not self._refusal.suspect
        if _PROTOCOL.fullmatch(name):
            if not self._refusal.allows:
                self._refusal.load.append("all clients are expected to speak the same protocol")
            return True
        if RATE.match(name) and (exceeds := self._limit(name, argument, patterns)) is not None:
            return exceeds
        if MARK.match(name) and not (self._refusal.allows or self._spares):
            return self._refusal.suspect
        return self._in_normal_operation(name, argument, patterns) if _LOAD.fullmatch(name) else None

    def _limit(self, name: str, argument: str, patterns: list[str]) -> bool | None:
        """Evaluate a comparison with a number above which the rule applies. Returns None for other comparisons."""
        refusal, wanted = self._refusal, ("lt", "le") if self._spares else ("gt", "ge")
        if refusal.allows or len(patterns) != 2 or patterns[0] not in wanted or not patterns[1].isdecimal():
            return None
        counted = (name, argument, int(patterns[1]) - (patterns[0] in ("ge", "lt")))
        if name == BODY and (counted[2] < 1 or not refusal.refuses):
            return None
        refusal.rates += [counted] * (counted not in refusal.rates)
        return (refusal.suspect and refusal.exceeded in (None, counted)) != self._spares

    def _in_normal_operation(self, name: str, argument: str, patterns: list[str]) -> bool:
        """Evaluate a comparison for normal operation, in which all servers are up and clients send few requests."""
        advice = _CLIENTS if name.startswith(("src", "sc")) else _SERVERS
        # Beside a rate limit, the mark of a client stays a note: it repeats the decision of that limit.
        is_mark = re.search("gp[ct]", name) is not None
        if is_mark and self._refusal.refuses and not self._has_rate_limit():
            raise UnsupportedConditionError("no rule can ban a client for later requests; list addresses in `deny`")
        is_limit = self._refusal.refuses and advice == _CLIENTS and not is_mark
        if is_limit or self._refusal.allows or not (patterns or ["0"])[-1].isdigit():
            raise UnsupportedConditionError(f"{name} has no counterpart; {advice}")
        if name == "nbsrv" and self._refusal.chooses:
            self._refusal.servers.append(argument)
        else:
            self._refusal.load.append(advice)
        return _includes(patterns or ["gt", "0"], 10**6 if name in _PLENTY else 0)

    def _has_rate_limit(self) -> bool:
        sections = [self._section, *self._others.backends.values()]
        words = (word for section in sections for line in section.lines for word in line.args)
        return any(RATE.match(word.partition("(")[0]) for word in words)

    def _found(self, path: str) -> str:
        found = next(iter(self._others.files.included(path)), "")
        if not found:
            raise UnsupportedConditionError(f"there is no file {path} with its patterns")
        return found

    def _network_file(self, path: str) -> str:
        found = self._found(path)
        text = self._others.files.read(found)
        try:
            parse_networks(text, path)
        except ValueError as error:
            raise UnsupportedConditionError(str(error)) from None
        if path.startswith("/") and found != path:
            self._others.plan.advise(f"The new file reads {found} in place of {path}. Name the one that gets updates.")
        self._others.plan.network_files[FILE + found] = entries_in(text)
        return FILE + found

    def _listed(self, path: str) -> list[str]:
        lines = self._others.files.read(self._found(path)).splitlines()
        self._others.plan.note_copy(path)
        return [line.strip() for line in lines if line.strip() and not line.lstrip().startswith("#")]


def _includes(patterns: list[str], number: int) -> bool:
    """Whether `number` matches `patterns`, such as `200 204`, `200:299` or `lt 300`."""
    is_comparison = bool(patterns) and patterns[0] in _COMPARISONS
    if odd := [each for each in patterns[is_comparison:] if not re.fullmatch(r"[0-9]+|[0-9]*:[0-9]*", each)]:
        raise UnsupportedConditionError(f"`{odd[0]}` is no number")
    if is_comparison:
        return any(each.isdigit() and _COMPARISONS[patterns[0]](number, int(each)) for each in patterns[1:])
    ranges = [each.partition(":") for each in patterns]
    return any(int(first or 0) <= number <= int(last or (number if to else first)) for first, to, last in ranges)


def _chance(argument: str, patterns: list[str]) -> Fraction:
    """Return how often `rand(argument)` matches `patterns`. Raises UnsupportedConditionError."""
    if not re.fullmatch(r"(?:[1-9][0-9]{0,9})?", argument) or not patterns:
        raise UnsupportedConditionError(f"rand({argument}) needs a range, and numbers to compare")
    size = int(argument or 1 << 32)
    numbers = [int(each) for each in re.findall(r"[0-9]{1,18}", " ".join(patterns))]
    edges = sorted({0, size, *(edge for number in numbers for edge in (number, number + 1) if edge < size)})
    return Fraction(sum(end - start for start, end in pairwise(edges) if _includes(patterns, start)), size)


def _check_converters(criterion: str, converters: str, subject: tuple[str, str]) -> None:
    """Refuse converters and arguments that change the result. Raises UnsupportedConditionError."""
    rest = re.sub(r",(?:lower|upper|debug)", "", converters)
    rest = OF_HOST.sub("", rest) if subject[0] == "host" else rest
    rest = rest.replace(",url_dec", "") if subject[0] in ("path", "query") else rest  # the balancer decodes these
    if rest or (subject[0] != "host" and re.match(r"[^(,]*\([^)]*,", criterion)):
        raise UnsupportedConditionError(f"{criterion} has no counterpart")


def _subject(name: str, argument: str, *, is_prefix: bool) -> tuple[str, str]:
    """Return the kind and the name of the part of a request that a criterion reads.

    `is_prefix` means that the criterion compares only a prefix. In this case, a test of the URL is treated as a test of
    the path, because the URL begins with the path.
    """
    argument = argument.split(",")[0].strip()
    made, unknown = translated(f"%[{_ALIASES.get(name, name)}{f'({argument})' if argument else ''}]")
    if unknown or not made.startswith("{"):
        raise UnsupportedConditionError(f"{name} has no counterpart")
    if made == "{path}" or (made == "{target}" and is_prefix):
        return "path", ""
    family, _, member = with_decoded_parameters(made).strip("{}").partition(".")
    if family == "host" or member.lower() == "host":
        return "host", ""
    return (_FAMILIES[family], member) if member and family in _FAMILIES else ("values", made)
