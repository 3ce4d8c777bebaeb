"""The files in which a job reports its numbers: ``reports.jsonl`` (`report_file`) and ``progress.json``
(`progress_log`). `p2p.features.experiments` draws and compares them. `p2p.job_folder.small_files` reads its result and
checkpoint."""
