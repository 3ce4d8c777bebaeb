"""Reads this node's GPUs (`sampler`, `nvml`), judges their health (`devices`) and tracks their use (`accounting`)."""
