"""Reads this node's GPUs (`sampler`, `nvml`), judges their `health` and tracks their use (`accounting`).

A GPU's free memory is its total minus what the driver and foreign processes hold, minus each local job's grant or
actual use, whichever is larger (`p2p.worker.attempt.allocations`). An unhealthy GPU has none. `p2p.loops.gpu_watch`
acts on faults. Models, memory and health reach all nodes as capabilities, which must not change often. Gossip carries
the free memory and the utilization as rounded figures, and the node's own endpoints have the exact ones.
"""
