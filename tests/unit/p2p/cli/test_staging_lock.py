"""A job that left no files removes what was staged for it, but not the files of another fetch."""

from __future__ import annotations

from p2p.cli.follow import Contact
from p2p.cli.run import bring_back
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.staging import locked


def test_staging_folder_stays_while_another_fetch_uses_it(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(bring_back, "left_by", lambda *arguments: None)
    (staging := tmp_path / "project" / STAGING).mkdir(parents=True)
    record = {"id": "a", "number": 1, "state": "cancelled", "output_paths": ["."]}
    into = bring_back.ProjectDestination(None, staging.parent, record, print, Contact(print))
    with locked(staging.parent):
        into.bring(record)
    assert staging.exists()
    into.bring(record)
    assert not staging.exists()
