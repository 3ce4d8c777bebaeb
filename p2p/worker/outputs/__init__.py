"""Finds what an attempt has written, which of it is kept, and which warnings its user needs.

Start with `job_outputs`, which chooses a finished attempt's outputs. `output_times` stores their modification times.

- `undeclared` deals with the `changes` in the working directory that are outside the kept paths.
- `outside_files` warns about the files that `outside_search` finds outside the project. `named_paths` says where.
- `missing_files`, `denials` and `image_notes` explain a failure or a loss by what the job lacked or could not reach.
"""
