"""The project that the benchmark's user submits. It knows nothing about the cluster."""
