"""What a job is: its fields and limits, kinds and schedules, and how a request becomes jobs."""
