"""The measurements of the balancer. `python -m loadtest --help` lists them."""
