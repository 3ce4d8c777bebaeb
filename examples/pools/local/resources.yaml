cpus: 1
