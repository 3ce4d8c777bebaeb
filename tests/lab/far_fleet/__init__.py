"""The campaign of a self-play fleet on three continents, with packet loss and power cuts.

`campaign` runs it and leaves its raw data in a folder, which `records` reads. `findings` and `idle_time` evaluate the
records. `fleet` has the hosts and their nodes, `workload` the jobs, and `program` is what a job runs.
``python -m bench.far_fleet`` prints the figures.
"""
