"""A maintenance stays with its route through edits and restarts, also in a cluster."""

import re

import pytest

from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.fleet import Fleet

SHOP = "{match: {path_prefix: /shop}, respond: {body: shop}}"
STAFF = '{match: {path_prefix: /shop, headers: {X-Staff: "1"}}, respond: {body: staff}}'
NARROWER = SHOP.replace("/shop", "/shop, methods: [GET]")
BLOG = "{match: {path_prefix: /blog}, respond: {body: blog}}"


def routes(*each):
    return f"routes: [{', '.join(each)}]"


def named(name, route):
    return f"{{name: {name}, {route[1:]}"


def maintain(virtual, name, *, end=False):
    body = {"kind": "maintenance", "name": name, **({"end": True} if end else {"for": "1d"})}
    virtual.admin("/api/v1/restrictions", "POST", body)


def reloaded(virtual, text):
    virtual.write(text)
    return virtual.run(virtual.components.reloader.reload())


def visitor_and_staff(virtual):
    return virtual.ask("/shop").status, virtual.ask("/shop", "X-Staff: 1").status


@pytest.mark.parametrize(
    ("before", "name", "after", "advice"),
    [
        ([SHOP], "shop", [STAFF, SHOP], 'called shop-2. To keep the maintenance, write `name: "shop"`'),
        ([SHOP], "shop", [STAFF, SHOP.replace("/shop", "/shop, methods: [GET]")], "called shop-2"),
        ([SHOP], "shop", [named("store", SHOP)], "called store"),
        ([SHOP], "shop", [SHOP.replace("/shop", "/shop, hosts: [a.test]")], "called a.test-shop"),
        ([STAFF, SHOP], "shop-2", [SHOP], 'write `name: "shop-2"`'),
        ([STAFF, SHOP], "shop", [SHOP], "would go to another route, shop"),
    ],
)
def test_an_edit_that_would_move_it_is_refused(virtual, before, name, after, advice):
    virtual.start(routes(*before))
    maintain(virtual, name)
    answers = visitor_and_staff(virtual)
    result = reloaded(virtual, routes(*after))
    assert not result.ok
    assert advice in " ".join(result.problems)
    assert visitor_and_staff(virtual) == answers
    maintain(virtual, name, end=True)
    virtual.reload(routes(*after))


def test_other_edits_keep_it_and_a_removal_is_said(virtual):
    virtual.start(routes(SHOP))
    maintain(virtual, "shop")
    for edit, answers in [
        ([BLOG, SHOP], (503, 503)),
        ([STAFF, named("shop", SHOP)], (503, 200)),
        ([named("staff", STAFF), SHOP.replace("body: shop", "body: new")], (503, 200)),
        ([SHOP.replace("/shop", "/shop, methods: [GET]"), BLOG], (503, 503)),
    ]:
        virtual.reload(routes(*edit))
        assert visitor_and_staff(virtual) == answers
    assert "its maintenance no longer applies" in " ".join(reloaded(virtual, routes(BLOG)).changes)


def test_it_stays_at_its_listener(virtual):
    def listeners(*first):
        inner = f'a: {{bind: "127.0.0.1:8080", {routes(*first)}}}, b: {{bind: "127.0.0.1:8081", {routes(SHOP)}}}'
        return f"listeners: {{{inner}}}\nroutes: []"

    virtual.start(listeners(BLOG))
    maintain(virtual, "shop")
    assert "called shop-2" in " ".join(reloaded(virtual, listeners(BLOG, SHOP)).problems)


def test_a_start_with_an_edited_file_follows_the_route(tmp_path):
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(routes(SHOP))
        maintain(virtual, "shop")
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(routes(STAFF, SHOP))
        assert visitor_and_staff(virtual) == (503, 200)
        virtual.reload(routes(STAFF, SHOP, BLOG))
        maintain(virtual, "shop-2", end=True)
        assert visitor_and_staff(virtual) == (200, 200)


@pytest.mark.parametrize(
    ("before", "name", "after", "answers"),
    [
        ([SHOP], "shop", [STAFF, NARROWER], (503, 200)),
        ([STAFF, SHOP], "shop", [SHOP], (200, 200)),
        ([STAFF, SHOP], "shop-2", [NARROWER], (503, 503)),
        ([STAFF, SHOP], "shop", [STAFF.replace("/shop", "/shop, methods: [GET]"), NARROWER], (200, 503)),
    ],
    ids=["inserted above the edited one", "removed", "edited and moved up", "both edited"],
)
def test_a_start_closes_no_other_route(tmp_path, before, name, after, answers):
    def at_one_pool(each):
        return re.sub(r"respond: {.*?}", "pool: app", routes(*each)) + "\npools: {app: {backends: [10.0.0.1:80]}}"

    with virtual_daemon(tmp_path) as virtual:
        virtual.start(at_one_pool(before))
        maintain(virtual, name)
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(at_one_pool(after))
        assert visitor_and_staff(virtual) == answers
        virtual.reload(at_one_pool([*after, BLOG]))
        [listed] = virtual.admin("/api/v1/restrictions")["restrictions"]
        maintain(virtual, listed["name"], end=True)
        assert visitor_and_staff(virtual) == (200, 200)


@pytest.mark.parametrize(("ender", "name"), [(0, "shop"), (1, "shop-2")])
def test_a_balancer_with_an_edited_file_closes_the_same_route(tmp_path, ender, name):
    with Fleet(tmp_path).machines(routes(SHOP), ("n1", "n2")) as machines:
        first, second = machines
        second.virtual.reload(second.whole(routes(STAFF, SHOP)))
        first.done("maintenance", "shop", "--for", "1h")
        for _ in range(2):
            first.virtual.advance(10)
            assert [visitor_and_staff(each.virtual) for each in machines] == [(503, 503), (503, 200)]
        first.virtual.reload(first.whole(routes(SHOP, BLOG)))
        machines[ender].done("maintenance", name, "--end")
        first.virtual.advance(5)
        assert [visitor_and_staff(each.virtual) for each in machines] == [(200, 200)] * 2
