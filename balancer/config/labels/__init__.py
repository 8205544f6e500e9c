"""Converts the labels of containers into routes and pools, as Traefik does. It has no I/O and reads no clock."""
