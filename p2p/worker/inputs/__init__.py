"""Builds the directory that a job starts in, from its upload, its inputs and other jobs' outputs.

Start with `work_folder`, which calls the rest.

- Stored files: `source_trees` and `windows` choose what a job receives, and `input_paths` prepares its place. `copies`
  and `window_copies` pass private copies from one job to the next. `input_times` and `mounted_times` restore the files'
  times, and `env_files` writes the ``.env`` files.
- URLs: `remote` gets their content once for the cluster. `url_access` decides with which rights, and `url_scope`
  whether nodes may share it. `url_download` downloads it, or `url_helpers` asks another node to.
- Hugging Face: `hub_download` downloads only the missing files of an ``hf://`` URL (`hub_urls`, `hub_listing`), and
  `hub_caches` makes the library find them.

`hub_fetch` (with `hub_client`) and `confined_fetch` are the programs of the downloading subprocesses.
"""
