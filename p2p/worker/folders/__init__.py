"""The mounts in the folders of attempts, and how long folders and logs are kept. `p2p.job_folder` reads their files."""
