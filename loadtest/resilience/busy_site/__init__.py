"""A lasting overload of real gunicorns, behind the balancer, nginx and HAProxy."""
