# What a machine that `up` launches offers to jobs.
cpus: 8
memory_mb: 28000
gpus: 1
gpu_model: NVIDIA L4
gpu_memory_mb: 22000
compute_capability: "8.9"
