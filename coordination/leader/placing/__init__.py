"""Gives pending jobs to workers.

`waiting_jobs` makes a job pending when it is due, and `placement` serves the workers' claims. `restores` keeps a job
off the nodes without room for its snapshot, and `next_hosts` lets a likely next node fetch its files early. `grants`
records what each untrusted node has been given.
"""
