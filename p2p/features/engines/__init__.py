"""``p2p-engine`` starts Dask, Ray or torchrun on the nodes of a gang job.

Every member runs the same command, such as ``p2p-engine dask -- python driver.py``. On rank 0, a *guardian* process
starts the scheduler and a worker, admits the other members, and finally stops them. The other ranks connect to it and
start workers. The driver is rank 0's main process, as it would be without an engine: its exit code is the job's, and it
is signalled first. The guardian outlives it briefly. If a member fails, the queue stops the others, as with any gang.

The engine runs in the driver's Python (`driver`), and `driver_paths` makes the driver's paths work on other hosts. The
members authenticate each other with `credentials`. This package runs in the node's Python and uses only the standard
library, `cryptography`, `psutil` and `p2p.system`.
"""
