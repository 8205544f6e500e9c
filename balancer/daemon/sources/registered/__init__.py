"""Backends that register themselves in the cluster: `discovery` watches their keys, and `registrations` reads them."""
