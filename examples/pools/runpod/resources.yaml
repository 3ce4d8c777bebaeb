# What a Pod that `up` creates offers to jobs. CPUs and memory differ between hosts, so these are low estimates.
cpus: 4
memory_mb: 24000
gpus: 1
gpu_model: NVIDIA GeForce RTX 4090
gpu_memory_mb: 24000
compute_capability: "8.9"
