"""The supervisor's side of `jwt` and `oidc`. It talks to providers, but verifies no token and loads no cryptography.

- `providers` answers the messages of workers. It has a `known_provider` for each provider, which renews the keys.
- `oidc_client` redeems the codes of one client ID, and `callback_probes` tests its callbacks.
- `documents` reads what providers send, `provider_http` carries the requests, and `findings` keeps the problems.
"""
