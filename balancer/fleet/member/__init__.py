"""The way to this balancer's embedded member, which runs in a process of its own."""
