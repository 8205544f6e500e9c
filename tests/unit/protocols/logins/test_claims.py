"""When a signed token is valid, and who may enter."""

import pytest
from msgspec.structs import replace

from balancer.config.model import Jwt, Oidc, Provider
from balancer.protocols.logins.claims import (
    TokenError,
    client_denial,
    denial,
    email_mark,
    reduced,
    roles_in,
    text_of,
    user_claims,
    valid_until,
)

NOW = 1_800_000_000
PROVIDER = Provider(issuer="https://id.example")
STAFF = Oidc(provider=PROVIDER, client_id="shop", domains=("work.example",), emails=("guest@home.example",))
CLAIMS = {"iss": PROVIDER.issuer, "aud": "shop", "exp": NOW + 300, "sub": "alice", "nonce": "n"}


@pytest.mark.parametrize("change", [{}, {"aud": ["account", "shop"]}, {"exp": NOW - 59}, {"iat": NOW + 60}])
def test_a_token_is_valid_until_its_expiry_and_the_leeway(change):
    claims = CLAIMS | change
    assert valid_until(claims, Jwt(provider=PROVIDER), ["shop"], NOW) == claims["exp"] + 60


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"iss": "https://id.example/"}, '`iss` is "https://id.example/", expected "https://id.example"'),
        ({"aud": "shops"}, '`aud` is "shops", expected "shop"'),
        ({"aud": "*"}, "`aud`"),
        ({"aud": None}, "`aud` is missing"),
        ({"exp": None}, "`exp` is missing"),
        ({"exp": str(NOW + 9)}, "expected the seconds"),
        ({"exp": NOW * 1000}, "expected the seconds"),
        ({"exp": NOW - 60}, "`exp` is 60 s in the past"),
        ({"nbf": NOW + 61}, "`nbf` is 61 s in the future"),
        ({"iat": NOW + 61}, "`iat` is 61 s in the future"),
        ({"azp": "other"}, "`azp`"),
        ({"nonce": "other"}, "`nonce`"),
        ({"sub": ""}, "`sub`"),
    ],
)
def test_a_refusal_names_the_claim(change, reason):
    with pytest.raises(TokenError, match=reason):
        user_claims(CLAIMS | change, None, STAFF, "n", NOW)


def test_a_complete_id_token_needs_no_userinfo():
    assert text_of(user_claims(CLAIMS, None, STAFF, "n", NOW), "sub") == "alice"


def test_userinfo_speaks_only_for_its_own_user_and_address():
    info = {"sub": "alice", "email": "a@work.example", "email_verified": True}
    assert denial(user_claims(CLAIMS, info, STAFF, "n", NOW), STAFF) == ""
    assert "`email_verified`" in denial(user_claims(CLAIMS | {"email": "b@work.example"}, info, STAFF, "n", NOW), STAFF)
    with pytest.raises(TokenError, match="in userinfo, the claim `sub`"):
        user_claims(CLAIMS, info | {"sub": "bob"}, STAFF, "n", NOW)


@pytest.mark.parametrize(
    ("email", "enters"),
    [
        ("A@Work.Example", True),
        ("guest@home.example", True),
        ("other@home.example", False),
        ("a@home.example@work.example", False),
        ("a@homework.example", False),
        ("a@sub.work.example", False),
        ("a@wor\N{KELVIN SIGN}.example", False),
        (["a@work.example"], False),
    ],
)
def test_addresses_and_domains_match_as_a_whole(email, enters):
    assert (denial({"email": email, "email_verified": "true"}, STAFF) == "") is enters


def test_an_unverified_address_counts_only_on_request():
    claims = {"email": "a@work.example"}
    assert "unmarked_emails" in denial(claims, STAFF)
    assert "unverified_emails" in denial(claims | {"email_verified": False}, replace(STAFF, unmarked_emails=True))
    assert denial(claims, replace(STAFF, unverified_emails=True)) == ""


@pytest.mark.parametrize(
    ("admit", "admitted"), [("both", [True, False, False]), (None, [True, False, False]), ("either", [True] * 3)]
)
def test_an_address_and_a_group_are_both_needed_unless_the_file_says_either(admit, admitted):
    login = replace(STAFF, groups=("admins",), admit=admit)
    users = ("a@work.example", "admins"), ("a@work.example", "interns"), ("a@other.example", "admins"), ("a@b.c", "d")
    claims = [{"email": email, "email_verified": True, "groups": [group]} for email, group in users]
    assert [not denial(each, login) for each in claims] == [*admitted, False]


def test_either_list_can_be_enough_but_all_required_claims_are_needed():
    login = replace(STAFF, groups=("admins",), admit="either")
    login = replace(login, require={"scope": ("write",), "https://a.example/x.level": ("2", "3")})
    claims = {"groups": ["a", "admins"], "scope": "read write", "https://a.example/x": {"level": 2}}
    assert denial(claims, login) == ""
    assert denial(claims | {"scope": "rewrite"}, login) == 'the claim `scope` is "rewrite", expected "write"'
    assert denial(claims | {"groups": ["*"]}, login).endswith('`groups` is ["*"], expected "admins"')


def test_a_comma_in_a_group_makes_no_second_group():
    assert text_of({"groups": ["a,admins", "b"]}, "groups") == "a%2Cadmins,b"


def test_a_session_keeps_only_what_the_configuration_names():
    claims = {"groups": ["a", "b"], "roles": ["c", "d"], "picture": "x"}
    kept = {"groups": {"b"}, "roles": {"*"}, "name": {"*"}}
    assert reduced(claims, kept) == {"groups": ["b"], "roles": ["c", "d"], "name": None}


def test_a_shorter_name_does_not_hide_a_nested_claim():
    claims = {"clients": {"shop": {"roles": ["a"]}, "shop.example": {"roles": ["b"]}}}
    assert text_of(claims, "clients.shop.example.roles") == "b"


@pytest.mark.parametrize(
    ("change", "rules", "enters"),
    [
        ({"nonce": "n"}, {}, False),
        ({"nonce": "n"}, {"sub": ("*",)}, False),
        ({}, {}, False),
        ({}, {"sub": ("*",)}, True),
        ({"aud": "api"}, {}, True),
        ({"groups": ["guests"]}, {}, True),
    ],
)
def test_a_token_for_a_client_needs_the_rules_of_one_of_its_logins(change, rules, enters):
    clients = [STAFF, replace(STAFF, groups=("guests",), admit="either")]
    reason = client_denial({"aud": "shop", "sub": "alice"} | change, Jwt(provider=PROVIDER, require=rules), clients)
    assert (reason == "") is enters


def test_an_access_token_gives_only_roles_and_only_to_its_own_user():
    roles = {"realm_access": {"roles": ["admin"]}}
    assert roles_in(CLAIMS | roles, CLAIMS) == roles
    assert roles_in(CLAIMS | roles | {"sub": "bob"}, CLAIMS) == {}


def test_the_values_of_an_object_are_its_keys():
    login = Jwt(groups=("admin",))
    assert denial({"groups": {"admin": {"1": "work.example"}}}, login) == ""
    assert "`groups`" in denial({"groups": {"admin": False}}, login)


def test_the_mark_of_an_address_can_be_a_text_in_any_case():
    marks = [email_mark({"email_verified": mark}) for mark in ("true", "True", "False", "")]
    assert marks == [True, True, False, False]
