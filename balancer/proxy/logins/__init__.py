"""Logins with tokens (`jwt`) and OpenID Connect (`oidc`) in a worker. `balancer/protocols/logins/` has their rules.

- `token_gate` lets requests pass. `gates/identity_gate.py` then writes the user's headers for the backend.
- `bearer_tokens` and `sessions` turn a token or a cookie into an `Identity`, which `identities` remembers.
- `code_flow` sends browsers to the provider. `browser_refusals` and `pages` explain what went wrong.
- They return to `own_paths`, which `own_path_table` finds before any route, maybe by way of `callback_relay`.
- `providers` asks the supervisor, and `verifier` uses the keys that come from it.
- `login_plans` makes these objects for a configuration.

Without such a login, a worker loads only `providers` and `identities`, because cryptography takes much memory.
"""
