"""Writes the generated files. With ``--check`` it only lists those that are out of date, and exits with 1 if any is."""

from __future__ import annotations

import sys
from pathlib import Path

from p2p.reference import alerts, events, http_api, job_file, keywords, python_api, settings, slurm, stored_fields
from p2p.reference.warnings import page as warnings_page

FOLDER = Path("docs/reference")
PAGES = {"http-api.md": http_api.page, "settings.md": settings.page, "events.md": events.page, "alerts.md": alerts.page}
PAGES |= {"python.md": python_api.page, "slurm.md": slurm.page, "warnings.md": warnings_page}


def main(arguments: list[str]) -> int:
    files = {FOLDER / name: page() for name, page in PAGES.items()}
    files |= {keywords.FILE: keywords.stub(), job_file.FILE: job_file.text()}
    files |= {stored_fields.FILE: stored_fields.stub(), stored_fields.RECORD_FILE: stored_fields.record_stub()}
    stale = [file for file, text in files.items() if not file.exists() or file.read_text(encoding="utf-8") != text]
    for file in stale:
        if "--check" in arguments:
            print(f"{file} is out of date; run: python -m p2p.reference")  # noqa: T201
        else:
            file.write_text(files[file], encoding="utf-8")
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
