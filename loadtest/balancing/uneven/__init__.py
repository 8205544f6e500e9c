"""The comparison with nginx, HAProxy and Envoy in front of slow, full and uneven backends."""
