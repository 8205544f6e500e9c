"""The section `coordination`: errors if a member could not start, and warnings for unsafe settings."""

import pytest

from balancer.config.diff import difference
from balancer.config.load import load
from balancer.config.model import Bind, Config, Etcd, PoolTls
from balancer.errors import ConfigError

HEAD = "listeners: {web: {bind: 127.0.0.1:8080}}\nroutes: [{name: all, respond: {status: 200}}]\n"
FAR = 'name: a, members: {a: "10.0.0.1:1"}, data_dir: d, client: 0.0.0.0:2379'
ALONE = 'name: n1, members: {n1: "127.0.0.1:7001"}, data_dir: d'
FILES = "ca: ca.pem, cert: a.pem, key: a.key"


def checked(embedded: str = "", *, etcd: str = "") -> tuple[list[str], list[str]]:
    """Errors and warnings of a file with this member, or this etcd."""
    text = f"{HEAD}coordination: {{{f'etcd: {{{etcd}}}' if etcd else f'embedded: {{{embedded}}}'}}}\n"
    try:
        loaded = load(text.encode(), "f.yaml", {}, cores=1, base="/etc/balancer")
    except ConfigError as error:
        told = error.problems
    else:
        told = loaded.warnings
    return [str(one) for one in told if not one.warning], [str(one) for one in told if one.warning]


def test_a_single_member_on_loopback_needs_no_further_settings() -> None:
    text = f'{HEAD}coordination: {{embedded: {{name: n1, members: {{n1: "127.0.0.1:7001"}}, data_dir: d}}}}\n'
    loaded = load(text.encode(), "f.yaml", {}, cores=1, base="/etc/balancer")
    assert loaded.warnings == []
    assert loaded.config.coordination is not None
    member = loaded.config.coordination.embedded
    assert member is not None
    assert (member.data_dir, member.join) == ("/etc/balancer/d", False)
    assert member.peer == Bind(host="127.0.0.1", port=7001)
    assert member.client == Bind(host="127.0.0.1", port=2379)


def with_engine(written: str) -> Config:
    text = f"{HEAD}coordination: {{embedded: {{{ALONE}{written}}}}}\n"
    return load(text.encode(), "f.yaml", {}, cores=1, base="/etc/balancer").config


@pytest.mark.parametrize(
    ("written", "engine"), [("", "raft"), (", engine: raft", "raft"), (", engine: Paxos", "paxos")]
)
def test_the_engine_is_raft_unless_the_file_names_paxos(written: str, engine: str) -> None:
    coordination = with_engine(written).coordination
    assert coordination is not None
    assert coordination.embedded is not None
    assert coordination.embedded.engine == engine


def test_a_reload_cannot_change_the_engine() -> None:
    found = difference(with_engine(""), with_engine(", engine: paxos"))
    assert found.needs_restart == ("coordination.embedded.engine",)
    needs = "a restart, and a backup and its restore if the cluster has begun"
    assert found.changes == (f"coordination.embedded.engine: `raft` becomes `paxos`; this needs {needs}",)


def test_a_reload_does_not_advise_an_upgrade_for_a_new_name() -> None:
    old, new = (
        load(f"coordination: {{embedded: {{{member}}}}}".encode(), "f.yaml", {}, cores=1, base="/etc/balancer").config
        for member in (ALONE, ALONE.replace("n1", "n2"))
    )
    assert "`n1` becomes `n2`; this needs an empty data directory" in difference(old, new).changes[0]


def test_a_member_can_listen_on_any_free_port() -> None:
    errors, _ = checked('name: n1, members: {n1: "127.0.0.1:7001"}, data_dir: d, client: 127.0.0.1:0')
    assert errors == []


@pytest.mark.parametrize(
    ("embedded", "words"),
    [
        ('name: n2, members: {n1: "127.0.0.1:1"}, data_dir: d', "there is no member n2"),
        ("name: n1, members: {}, data_dir: d", "is empty; write at least one"),
        (
            'name: n1, members: {n1: "127.0.0.1:1", n2: "127.0.0.1:1", n3: "127.0.0.1:3"}, data_dir: d',
            "give each its own",
        ),
        ('name: n1, members: {n1: "10.0.0.1:1"}, data_dir: d', "peer_secret_file is required"),
        ('name: n1, members: {n1: "host:1"}, data_dir: d', "peer_secret_file is required"),
        (f"{FAR}, tls: {{{FILES}, required: false}}", "so peer_secret_file is required; add it, or remove `required`"),
        (f"{FAR}, tls: {{ca: c}}", "coordination.embedded.tls.cert: is missing"),
        ('name: n1, members: {n1: "127.0.0.1:1"}, data_dir: d, election: 100ms', "3 heartbeats"),
        (f"{ALONE}, engine: zab", "`zab` is not built in; write raft, which works much like ZooKeeper's Zab"),
        (f"{ALONE}, engine: multi-paxos", "did you mean paxos?"),
        (f"{ALONE}, engine: gossip", "possible here: raft, paxos"),
        ('name: n1, members: {n1: "unix:/a"}, data_dir: d', "write host:port"),
        ('name: n1, members: {n1: "127.0.0.1:7"}, data_dir: d, client: 127.0.0.1:7', "already bound by the API"),
        ('name: n1, members: {n1: "127.0.0.1:7"}, data_dir: d, bind: 127.0.0.1:2379', "already bound by the API"),
        (
            'name: n1, members: {n1: "127.0.0.1:7"}, data_dir: d, client: 127.0.0.1:8080',
            "already bound by listener web",
        ),
    ],
)
def test_the_error_for_an_impossible_setting_shows_a_correct_setting(embedded: str, words: str) -> None:
    errors, _ = checked(embedded)
    assert any(words in error for error in errors), errors


@pytest.mark.parametrize(
    ("embedded", "words"),
    [
        (
            'name: a, members: {a: "127.0.0.1:1", b: "127.0.0.1:2"}, data_dir: d',
            "the cluster stops as soon as one of two members fails",
        ),
        (
            'name: a, members: {a: "127.0.0.1:1", b: "127.0.0.1:2", c: "127.0.0.1:3", d: "127.0.0.1:4"}, data_dir: d',
            "use 3",
        ),
    ],
)
def test_a_risky_setting_causes_a_warning(embedded: str, words: str) -> None:
    errors, warnings = checked(embedded)
    assert errors == []
    assert any(words in warning for warning in warnings), warnings


@pytest.mark.parametrize(
    ("embedded", "words"),
    [
        ('name: a, members: {a: "127.0.0.1:1"}, data_dir: d, client: 0.0.0.0:2379', "without encryption"),
        ('name: a, members: {a: "127.0.0.1:1"}, data_dir: d, client: "[::]:2379"', "without encryption"),
        ('name: a, members: {a: "127.0.0.1:1"}, data_dir: d, zookeeper: 10.0.0.1:2181', "without encryption"),
        (f"{FAR}, tls: {{{FILES}, required: false}}, peer_secret_file: s", "remove `required: false`"),
        ('name: a, members: {a: "127.0.0.1:1"}, data_dir: d, bind: 0.0.0.0:1', "strangers may join the cluster"),
    ],
)
def test_a_port_that_is_open_to_other_machines_needs_an_explicit_word(embedded: str, words: str) -> None:
    (error,), warnings = checked(embedded)
    assert (words in error, "`insecure: true`" in error, warnings) == (True, True, [])
    assert checked(f"{embedded}, insecure: true") == ([], [])


@pytest.mark.parametrize(
    "more",
    [
        f"tls: {{{FILES}}}",
        f"tls: {{{FILES}, client_auth: optional}}",
        f"tls: {{{FILES}, client_auth: optional}}, insecure: true",
        f"tls: {{{FILES}, required: false}}, peer_secret_file: s, insecure: true",
        f"tls: {{{FILES}}}, peer_secret_file: s",
        "peer_secret_file: s, insecure: true",
    ],
)
def test_an_api_that_is_protected_or_explicitly_left_open_causes_no_warning(more: str) -> None:
    assert checked(f"{FAR}, {more}") == ([], [])


@pytest.mark.parametrize("more", [f"tls: {{{FILES}}}", "peer_secret_file: s"])
def test_members_that_prove_their_identity_may_listen_everywhere(more: str) -> None:
    assert checked(f'name: a, members: {{a: "127.0.0.1:1"}}, data_dir: d, bind: 0.0.0.0:1, {more}') == ([], [])


def test_a_wrong_client_address_of_a_member_causes_only_one_error() -> None:
    errors, warnings = checked('name: a, members: {a: "127.0.0.1:1"}, data_dir: d, client: ":2379", insecure: true')
    assert (len(errors), warnings) == (1, [])


def test_the_settings_for_an_etcd_include_a_user_and_tls() -> None:
    text = (
        f"{HEAD}coordination: {{etcd: {{endpoints: ['https://etcd:2379/'], user: lb, password_file: etcd.secret, "
        "tls: {ca: ca.pem, cert: lb.pem, key: /k/lb.key, server_name: ETCD.internal}}}\n"
    )
    loaded = load(text.encode(), "f.yaml", {}, cores=1, base="/etc/balancer")
    assert loaded.warnings == []
    assert loaded.config.coordination is not None
    assert loaded.config.coordination.etcd == Etcd(
        endpoints=("https://etcd:2379",),
        user="lb",
        password_file="/etc/balancer/etcd.secret",
        tls=PoolTls(
            ca="/etc/balancer/ca.pem", cert="/etc/balancer/lb.pem", key="/k/lb.key", server_name="etcd.internal"
        ),
    )


SECURE = "endpoints: ['https://10.0.0.9:2379']"


@pytest.mark.parametrize(
    ("etcd", "words"),
    [
        (f"{SECURE}, user: lb", "user has no effect without password_file"),
        (f"{SECURE}, password_file: p", "password_file has no effect without user"),
        (f"{SECURE}, tls: {{cert: c}}", "cert has no effect without key"),
        (f"{SECURE}, tls: {{key: k}}", "key has no effect without cert"),
        ("endpoints: ['http://10.0.0.9:2379'], tls: {ca: c}", "write https://10.0.0.9:2379, or remove tls"),
        ("endpoints: ['http://lb:secret@10.0.0.9:2379']", "write `user` and `password_file`"),
    ],
)
def test_incomplete_login_settings_for_an_etcd_are_an_error(etcd: str, words: str) -> None:
    errors, _ = checked(etcd=etcd)
    assert any(words in error for error in errors), errors
    assert "secret" not in "".join(errors)


@pytest.mark.parametrize(("host", "refused"), [("10.0.0.9", True), ("etcd", True), ("127.0.0.1", False)])
def test_a_password_over_plain_http_to_another_machine_needs_an_explicit_word(host: str, refused: bool) -> None:
    etcd = f"endpoints: ['http://{host}:2379'], user: lb, password_file: p"
    errors, warnings = checked(etcd=etcd)
    assert (["`insecure: true`" in error for error in errors], warnings) == ([True] * refused, [])
    assert checked(etcd=f"{etcd}, insecure: true") == ([], [])


def test_share_checks_is_refused_with_its_step() -> None:
    text = f"{HEAD}coordination: {{etcd: {{endpoints: ['http://127.0.0.1:2379']}}, share_checks: true}}\n"
    with pytest.raises(ConfigError, match="remove it: every balancer checks"):
        load(text.encode(), "f.yaml", {}, cores=1, base="/etc/balancer")


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ("bind: 127.0.0.1:2181", ""),
        ("bind: 127.0.0.1:2181, min_session_timeout: 50s, max_session_timeout: 10s", "is above max_session"),
    ],
)
def test_the_port_for_zookeeper_needs_fitting_timeouts(settings: str, error: str) -> None:
    errors, warnings = checked(f"{ALONE}, zookeeper: {{{settings}}}")
    assert [error in each for each in errors] == [True] * bool(error)
    assert warnings == []


def registering(*sources: str, coordination: str = f"coordination: {{embedded: {{{ALONE}}}}}\n") -> list[str]:
    """The errors of a file that has a pool for each value of `backends_from`."""
    pools = "".join(f"  p{number}: {{backends_from: {source}}}\n" for number, source in enumerate(sources))
    try:
        load(f"{HEAD}{coordination}pools:\n{pools}".encode(), "f.yaml", {}, cores=1, base="/etc/balancer")
    except ConfigError as error:
        return [one.message for one in error.problems if not one.warning]
    return []


def test_registered_backends_need_coordination_and_a_prefix_of_their_own() -> None:
    assert registering("{prefix: /a/}", "{prefix: /b/}") == []
    [overlap] = registering("{prefix: /a/}", "{prefix: /a/b/}")
    assert overlap.startswith("pool p0 has /a/, and one of the two contains the other")
    [alone] = registering("{prefix: /a/}", coordination="")
    assert alone.startswith("there is no cluster in which backends could register")
    [empty] = registering("{}")
    assert empty.startswith("has no source")
