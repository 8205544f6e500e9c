"""The variables of the commands stand in for the arguments that a program leaves out."""

import pickle
from pathlib import Path

import pytest

from balancer.client import Coordination, NotReachedError, Tls
from balancer.client.environment import CA, CERT, PASSWORD_FILE, SERVER_NAME, USER, complete_access

ALL = {"BALANCER_ENDPOINTS": "a:1", CA: "ca.pem", SERVER_NAME: "cluster", USER: "ann", PASSWORD_FILE: "secret"}


@pytest.mark.parametrize("endpoints", [None, "https://a:1"])
def test_the_variables_give_tls_and_a_user(endpoints, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    access = complete_access(endpoints, "", "", None, ALL)
    monkeypatch.chdir("/")
    with pytest.raises(NotReachedError, match="secret: No such file"):
        access.password()
    (tmp_path / "secret").write_text("word\n")
    assert (access.urls, access.user, access.password()) == (["https://a:1"], "ann", "word")
    assert access.tls.server_name == "cluster"


def test_arguments_win() -> None:
    tls = Tls()
    assert complete_access("b:2", "bob", "own", tls, ALL) == (["https://b:2"], "bob", "own", tls)


def test_a_plain_address_in_the_program_gets_nothing_of_an_encrypted_cluster() -> None:
    assert complete_access("b:2", "", "", None, ALL) == (["http://b:2"], "", "", None)


@pytest.mark.parametrize("variable", [USER, PASSWORD_FILE, CERT])
def test_half_a_pair_is_an_error_but_not_for_a_copy(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pickled = pickle.dumps(Coordination(environ={"BALANCER_ENDPOINTS": "https://a:1"}))
    monkeypatch.setenv(variable, "x")
    with pytest.raises(ValueError, match=variable):
        Coordination()
    assert isinstance(pickle.loads(pickled), Coordination)
