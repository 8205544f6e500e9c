"""Which route answers a CORS preflight if routes test header fields. `explain` must name the same route."""

import pytest

from tests.support.virtual.daemon import VirtualDaemon

APP, OTHER = "https://app.example", "https://other.example"
CORS = f'cors: "{APP}"'
GRPC = 'headers_regex: {Content-Type: "application/grpc.*"}'
CALL = "content-type,x-grpc-web,x-user-agent"
CALLS, PAGES = f"name: calls, match: {{{GRPC}}}, {CORS}", "name: pages"
TENANT = f"name: a, match: {{headers: {{X-Tenant: a}}}}, {CORS}"
OPEN = 'name: open, match: {headers: {X-Tenant: a}}, cors: "*"'

# The routes, the origin and the announced fields; then the route that gets the preflight, and what it does.
ROWS = {
    "a call": ([CALLS, PAGES], APP, CALL, "calls", "allows"),
    "a call of any page": ([f'name: calls, match: {{{GRPC}}}, cors: "*"', PAGES], OTHER, CALL, "calls", "allows"),
    "a call of another origin": ([CALLS, f'{PAGES}, cors: "*"'], OTHER, CALL, "calls", "denies"),
    "JSON beside calls": ([CALLS, PAGES], APP, "content-type", "pages", "forwards"),
    "a type without another route": ([CALLS], APP, "content-type", "calls", "allows"),
    "a call beside JSON": (
        [f"name: json, match: {{headers: {{Content-Type: application/json}}}}, {CORS}", PAGES],
        *(APP, CALL, "pages", "forwards"),
    ),
    "an earlier route": ([f"{PAGES}, match: {{path: /x}}", CALLS], APP, CALL, "pages", "forwards"),
    "another path": ([f"name: b, match: {{path: /y, {GRPC}}}, {CORS}", PAGES], APP, CALL, "pages", "forwards"),
    "another host": ([f"name: b, match: {{hosts: b.test, {GRPC}}}, {CORS}", PAGES], APP, CALL, "pages", "forwards"),
    "this host": ([f"name: b, match: {{hosts: a, {GRPC}}}, {CORS}", PAGES], APP, CALL, "b", "allows"),
    "another method": ([f"name: b, match: {{methods: PUT, {GRPC}}}, {CORS}", PAGES], APP, CALL, "pages", "forwards"),
    "a route for OPTIONS": ([CALLS, "name: own, match: {methods: OPTIONS}"], APP, CALL, "own", "forwards"),
    "a value": ([TENANT, PAGES], APP, "accept, X-Tenant", "a", "allows"),
    "a field that is not announced": ([TENANT, PAGES], APP, "authorization", "pages", "forwards"),
    "an origin of the backend": ([TENANT, PAGES], OTHER, "x-tenant", "pages", "forwards"),
    "the origin decides": (
        [TENANT, f'name: b, match: {{headers: {{X-Tenant: b}}}}, cors: "{OTHER}"', PAGES],
        *(OTHER, "x-tenant", "b", "allows"),
    ),
    "the fields decide": (
        [TENANT, f'{PAGES}, cors: {{origins: "{APP}", headers: [Accept]}}'],
        *(APP, "x-tenant", "a", "allows"),
    ),
    "both permit": ([f"{TENANT}, allow: 10.0.0.0/8", f"{PAGES}, {CORS}"], APP, "x-tenant", "pages", "allows"),
    "an open route beside a closed one": ([OPEN, PAGES], OTHER, "x-tenant", "pages", "forwards"),
    "an open route alone": ([OPEN], OTHER, "x-tenant", "open", "allows"),
    "a field that is present": (
        ['name: key, match: {headers: {X-Key: "*"}}, cors: "*"', PAGES],
        *(OTHER, "x-key", "key", "allows"),
    ),
    "any": ([f"name: b, match: {{any: [{{path: /y}}, {{{GRPC}}}]}}, {CORS}", PAGES], APP, CALL, "b", "allows"),
    "not": ([f"{PAGES}, match: {{not: {{{GRPC}}}}}", f"name: calls, {CORS}"], APP, CALL, "calls", "allows"),
}


def start(virtual: VirtualDaemon, routes: list[str]) -> None:
    listed = ", ".join(f"{{{route}, pool: app}}" for route in routes)
    virtual.start(f"routes: [{listed}]\npools: {{app: {{backends: [10.0.0.1:80]}}}}")


def announcing(origin: str, names: str) -> list[str]:
    return [f"Origin: {origin}", "Access-Control-Request-Method: POST", f"Access-Control-Request-Headers: {names}"]


@pytest.mark.parametrize("row", ROWS)
def test_a_preflight_finds_the_route_of_the_request_that_it_announces(virtual: VirtualDaemon, row: str) -> None:
    routes, origin, names, route, action = ROWS[row]
    start(virtual, routes)
    fields = announcing(origin, names)
    answer = virtual.ask("/x", *fields, method="OPTIONS")
    allows = answer.field("access-control-allow-origin") in (origin, "*")
    done = "forwards" if virtual.backends()[0].requests else "allows" if allows else "denies"
    assert (virtual.logged()["route"], done) == (route, action)
    assert answer.status == (200 if action == "forwards" else 204)
    question = {"method": "OPTIONS", "url": "http://a:8080/x", "headers": fields}
    assert virtual.admin("/api/v1/explain", "POST", question)["route"] == route


def test_a_route_that_answers_a_preflight_keeps_its_networks(virtual: VirtualDaemon) -> None:
    start(virtual, [f"{CALLS}, allow: 10.0.0.0/8", PAGES])
    assert virtual.ask("/x", *announcing(APP, CALL), method="OPTIONS").status == 403
    assert virtual.ask("/x", *announcing(APP, CALL), method="OPTIONS", source="10.1.1.1").status == 204
