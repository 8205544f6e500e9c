"""The rules of logins with tokens (`jwt`) and with OpenID Connect (`oidc`). Times are arguments.

- `claims` decides whether a token is valid, and who may enter.
- `signatures` reads keys and verifies tokens, and `seals` encrypts the `cookies`. Only these load cryptography.
- `messages` has what workers and the supervisor tell each other.

`balancer/proxy/logins/` applies the rules to requests, and `balancer/daemon/logins/` talks to providers.
"""
