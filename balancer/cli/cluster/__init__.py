"""`balancer cluster`. `command` lists its subcommands and their modules."""
