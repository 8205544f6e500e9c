"""Plants known bugs of other systems in the balancer, one at a time. The tests must find each."""
