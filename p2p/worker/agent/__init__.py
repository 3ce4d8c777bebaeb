"""The parts of `WorkerPullLoop`: they prepare attempts, renew their leases, and deliver their files and results."""
