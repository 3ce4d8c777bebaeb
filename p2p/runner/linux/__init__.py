"""The runner's use of the kernel: /proc, signals, cgroups, limits, ``posix_spawn`` and the kernel's log."""
