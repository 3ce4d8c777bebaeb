"""What this machine has (`resources`), what its attempts hold (`allocations`), and what it used (`usage_history`)."""
