"""The sources of backends: DNS names, registrations in the cluster, containers and Kubernetes."""
