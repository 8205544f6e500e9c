"""Reads and checks the configuration and the files that it names. `loader` does that in a process of its own."""
