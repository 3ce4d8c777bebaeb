"""What this machine offers to jobs: its `resources`, and the variables of a shell on it (`job_environment`)."""
