"""Builds the directory that a job starts in (`work_folder`), from its upload, inputs, URLs and other jobs' outputs."""
