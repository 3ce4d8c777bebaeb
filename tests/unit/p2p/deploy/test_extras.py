"""An extra that is added to the inventory reaches hosts whose release stays the same."""

import pytest

from p2p.deploy.onhost import installation


@pytest.mark.parametrize("command", ["up", "upgrade"])
def test_new_extra_is_installed_once_and_without_a_restart(fleet, monkeypatch, command):
    installed = []
    monkeypatch.setattr(installation, "_pip_install", lambda folder, arguments: installed.extend(arguments))
    before = fleet.pids()
    fleet.body["hosts"]["h2"] |= {"reuse_packages": False, "python": "python3", "extras": ["s3"]}
    assert "installed extras" in fleet(command)
    assert "installed extras" not in fleet(command)
    assert installed == [f"{fleet.folder}/h2/wheels/built.whl[s3]"]
    assert fleet.pids() == before
