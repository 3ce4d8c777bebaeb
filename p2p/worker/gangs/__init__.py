"""The network of a job on several nodes.

`route_checks` measures the routes between nodes before the leader places the job, and `gang_ports` reserves the ports
at which its members reach rank 0. Each can be read alone.
"""
