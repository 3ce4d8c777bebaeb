"""The network of a job on several nodes: its `gang_ports`, and the `route_checks` before it is placed."""
