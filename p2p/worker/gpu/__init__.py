"""Reads this node's GPUs (`sampler`, `nvml`), judges their `health` and tracks their use (`accounting`)."""
