"""Labels with any text give routes that workers accept, or a list of problems, but never an exception."""

from hypothesis import given
from hypothesis import strategies as st

from balancer.routing.match import compile_match
from tests.support.containers.labelled import Made, container

WORDS = st.sampled_from(
    [
        *("Host", "PathPrefix", "Path", "PathRegexp", "HostRegexp", "Header", "Query", "ClientIP", "Method", "nothing"),
        *("(", ")", "&&", "||", "!", ",", "`", '"', " ", "\\", "${A}", "{a}", "{a:b}", "{{x}}", "%00", "[", "^", "$"),
        *("`a.example`", "`/a`", "`/a;b`", "`*`", "`*.a`", "`GET`", "`10.0.0.0/8`", "é", "\n", "\x00", "9" * 30),
    ]
)
TEXTS = st.lists(WORDS, max_size=12).map("".join) | st.text(max_size=20)
OPTIONS = st.sampled_from(
    [
        *("routers.r.rule", "routers.r.priority", "routers.r.entrypoints", "routers.r.service", "routers.r.tls"),
        *("routers", "routers.r.unknown"),
        *("services.s.loadbalancer.server.port", "services.s.loadbalancer.server.url", "services.s.loadbalancer"),
        *("services.s.loadbalancer.healthcheck.path", "services.s.loadbalancer.healthcheck.status"),
        *("middlewares.m.stripprefix.prefixes", "middlewares.m.redirectregex.regex", "middlewares.m.basicauth.users"),
        *("middlewares.m.redirectregex.replacement", "middlewares.m.headers.customrequestheaders.X-A", "middlewares.m"),
        *("middlewares.m.forwardauth.address", "middlewares.m.ratelimit.average", "middlewares.m.compress.encodings"),
        *("middlewares.m.ipallowlist.sourcerange", "middlewares.m.addprefix.prefix", "middlewares.m.chain.middlewares"),
    ]
)  # fmt: skip


@given(st.dictionaries(OPTIONS, TEXTS, max_size=6), st.booleans())
def test_labels_with_any_text_are_accepted_or_refused(options: dict[str, str], uses: bool) -> None:
    labels = [f"traefik.http.{name}={value}" for name, value in options.items()]
    if uses:
        labels += ["traefik.http.routers.r.middlewares=m", "traefik.http.routers.r.service=s"]
    made = Made(container("a", *labels))
    for route in made.config.routes:
        compile_match(route.match)


@given(TEXTS)
def test_any_rule_is_translated_or_refused(rule: str) -> None:
    for route in Made(container("a", f"traefik.http.routers.r.rule={rule}")).config.routes:
        compile_match(route.match)
