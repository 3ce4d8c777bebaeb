# What an instance that `up` rents offers to jobs.
cpus: 8
memory_mb: 28000
gpus: 1
gpu_model: NVIDIA GeForce RTX 4090
gpu_memory_mb: 24000
compute_capability: "8.9"
