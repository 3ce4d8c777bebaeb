"""The folders of attempts: their layout and paths, how they are scanned, and how long they are kept (`job_folders`)."""
