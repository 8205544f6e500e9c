"""Backends that register themselves in the cluster: their keys, and the guards of their prefixes."""
