"""The files that clients must never get."""

import re
from pathlib import Path

from balancer.config import model, schema
from balancer.config.model.pools import KubernetesService
from balancer.config.model.private_files import private_files

PUBLIC = {"authority_ca", "ca", "cert", "client_ca", "interpreter", "root", "fallback_root"}


def test_every_file_setting_is_classified_as_private_or_public() -> None:
    """If this test fails after you have added a key, decide whether clients may get the file of this key."""
    texts = [file.read_text() for file in Path(schema.__path__[0]).glob("*.py")]
    keys = set(re.findall(r"^    (\w+): (?:FilePath|FileOrSecret)", "".join(texts), re.MULTILINE))
    source = Path(model.__path__[0], "private_files.py").read_text()
    used = {name for name in keys if re.search(rf"\.{name}\b", source)}
    assert keys - used - {"file", "keys_file", "client_secret_file"} == PUBLIC  # these three have tests below


def test_files_with_passwords_are_private() -> None:
    route = model.Route(name="a", action=model.RespondAction(), basic_auth=model.BasicAuth(file="/users"))
    config = model.Config(listeners=(), routes=(route,), pools=(), include=("/sites/*.yaml",), runtime_dir="/run/b")
    assert list(private_files(config)) == ["/sites/*.yaml", "/run/b", "/users"]


def test_access_logs_are_private() -> None:
    own = model.AccessLog(path="/logs/a.log")
    routes = [model.Route(name=str(log), action=model.RespondAction(), access_log=log) for log in (own, None)]
    listener = model.Listener(name="web", bind=(), access_log=model.AccessLog(path="off"))
    log = model.Log(access="/logs/all.log")
    config = model.Config(listeners=(listener,), routes=tuple(routes), pools=(), log=log)
    assert list(private_files(config)) == ["/logs/all.log", "/logs/a.log"]


def test_the_keys_of_a_pool_and_of_its_health_check_are_private() -> None:
    check = model.HealthCheck(tls=model.PoolTls(cert="/check.pem", key="/check.key"))
    pool = model.Pool(name="a", tls=model.PoolTls(cert="/pool.pem", key="/pool.key"), health_check=check)
    assert list(private_files(model.Config(listeners=(), routes=(), pools=(pool,)))) == ["/pool.key", "/check.key"]


def test_the_files_of_token_logins_and_a_kubeconfig_are_private() -> None:
    jwt = model.Jwt(provider=model.Provider(issuer="a", keys_file="/keys"))
    oidc = model.Oidc(provider=model.Provider(issuer="a", ca="/ca"), client_secret_file="/client", secret_file="/seal")
    route = model.Route(name="a", action=model.RespondAction(), jwt=jwt, oidc=oidc)
    pool = model.Pool(
        name="a", backends_from=model.BackendsFrom(kubernetes=KubernetesService(service="a", kubeconfig="/kube"))
    )
    config = model.Config(listeners=(), routes=(route,), pools=(pool,))
    assert set(private_files(config)) == {"/keys", "/client", "/seal", "/kube"}
