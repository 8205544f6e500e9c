"""The FastCGI protocol, with which the balancer sends requests to PHP and other application servers."""
