"""Hot reload: `plan` computes everything that a new configuration changes, and `reload` applies it."""
