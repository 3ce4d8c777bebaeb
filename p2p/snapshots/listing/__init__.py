"""Decides which of a job's files are kept, and lists them. Read `places` first.

`omitted` has the folders that snapshots leave out, and `unwritten` the files that are in snapshots but are no outputs.
For a job with a project, `uploaded_project` reads what was uploaded, `project_manifest` describes what the job has
changed, and `volume` corrects what the node's file system has changed.
"""
