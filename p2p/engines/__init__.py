"""``p2p-engine``: starts Dask, Ray or torchrun in a job, on the nodes of its gang.

Every member of the gang runs the same order, ``p2p-engine dask -- python driver.py``:

    rank 0   main: waits, then becomes the driver          other ranks   main: connects to rank 0, starts a worker,
             guardian: starts the scheduler and a worker,                and ends with the word of the guardian
                       lets the members in, ends it all

The driver is the main process of rank 0, as it would be without an engine: its exit code is the job's, and it is told
first when the job is to end. The guardian is a process beside it that outlives it by a moment.

A member that fails ends its own process only. The queue then ends the others, as it does with every gang.

`driver_paths` makes the paths that the driver passes to its tasks work on the other members' hosts.

The engine runs in the Python of the driver (`driver`), this package in that of the node. It uses only the standard
library and `p2p.syscalls`.
"""
