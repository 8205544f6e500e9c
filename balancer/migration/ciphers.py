"""Cipher lists for backends. The original may run with another OpenSSL, which knows other names."""

from balancer.config.schema.pool_tls import cipher_list


def usable_ciphers(text: str) -> str | None:
    """Return None for a list that our configuration refuses, so that only this setting is left out."""
    try:
        return cipher_list(text)
    except ValueError:
        return None
