"""What is safe without any setting, for each way of starting a cluster."""
