"""Guesses whether a program is in the middle of a save. Pure.

`judge.doubt_about` is the only function that decides, and `evidence` is its input. It relies on `rhythm` for timing,
and on `open_files` for files that are being written.

Programs do not announce their saves, so the guess has limits:

- In a very first save, a truncated ZIP, safetensors, pickle or JSON file is recognized, but a missing file is not.
- A file that is named like a best model is not expected in every save, and so is never awaited.
- A first save that is text, and is named like a log, is taken for a log.
- The open files of another user or of a container daemon are not seen.
"""
