"""The files that `jwt` and `oidc` name."""

from balancer.config.model.config import Config
from balancer.config.model.tokens import Jwt, Oidc, all_logins


def files_of(login: Jwt | Oidc) -> dict[str, str]:
    """Return each path by the key that names it."""
    paths = {"keys_file": login.provider.keys_file, "ca": login.provider.ca, "token_file": login.provider.token_file}
    if isinstance(login, Oidc):
        paths |= {"client_secret_file": login.client_secret_file, "secret_file": login.secret_file}
    return {key: path for key, path in paths.items() if path is not None}


def login_files(config: Config) -> dict[str, str]:
    """Return the key of each path."""
    logins = all_logins((*config.listeners, *config.routes))
    return {path: key for login in logins for key, path in files_of(login).items()}


def login_cas(config: Config) -> list[str]:
    return [path for path, key in login_files(config).items() if key == "ca"]
