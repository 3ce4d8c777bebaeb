"""Services, and forwarding to the ports of jobs."""
