"""Reads the settings of a DNS provider from their files and variables. Only orders get the values."""

import os

from balancer.config.model.dns_providers import DnsProvider, Setting
from balancer.daemon.acme import storage
from balancer.daemon.acme.messages import DnsAccess
from balancer.disk.text_encoding import EncodingError


class SettingError(Exception):
    """A setting has no usable value. The message names its file or variable, and never the value."""


def access_to(provider: DnsProvider) -> DnsAccess:
    """Raises SettingError."""
    values = {name: value_of(setting) for name, setting in provider.settings.items()}
    return DnsAccess(provider.name, values, provider.resolvers, provider.name_servers, provider.delay)


def value_of(setting: Setting) -> str:
    """Raises SettingError."""
    if setting.file is not None:
        origin = setting.file
        try:
            value = storage.read_named(setting.file).strip()
        except OSError as error:
            raise SettingError(f"{origin} cannot be read: {error.strerror}") from None
        except EncodingError:
            raise SettingError(f"{origin} is no text") from None
    elif setting.env is not None:
        origin, value = f"the variable {setting.env}", os.environ.get(setting.env, "").strip()
    else:
        return setting.value or ""
    if not value:
        raise SettingError(f"{origin} is {'empty' if setting.env is None else 'not set'}")
    # Libraries quote other characters in their errors, in forms in which we would not recognise the secret.
    if not (value.isascii() and value.isprintable()):
        raise SettingError(f"{origin} must have only the value, as one line of ASCII")
    return value
