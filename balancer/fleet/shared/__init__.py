"""The state that all balancers share: decisions and their history, purges, rate limits, secrets and revocations."""
