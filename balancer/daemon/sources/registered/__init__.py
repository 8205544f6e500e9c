"""Follows the backends that register themselves in the cluster. `balancer.fleet.registered` reads their keys."""
