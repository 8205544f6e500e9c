"""Follows the containers of a machine through the API of Docker or Podman."""
