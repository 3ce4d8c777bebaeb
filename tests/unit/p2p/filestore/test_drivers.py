"""The drivers of URL schemes. tests/cluster/deploy/test_driver_remedies.py runs the commands that install them."""

from __future__ import annotations

import sys
import tomllib

import pytest

from p2p.deploy.onhost import installation
from p2p.filestore.backup.bucket import BucketError, open_bucket
from p2p.filestore.drivers import DRIVERS, missing_driver_message
from tests.support.repository import ROOT


def test_package_and_hosts_require_the_same_drivers():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for driver in DRIVERS:
        required = project["optional-dependencies"][driver.extra] if driver.extra else project["dependencies"]
        assert driver.requirement in required
    assert {driver.package: driver.oldest_version for driver in DRIVERS} == installation.OLDEST_DRIVERS
    assert {driver.extra: driver.package for driver in DRIVERS if driver.extra} == installation.DRIVER_OF_EXTRA


@pytest.mark.parametrize("url", ["s3://bucket/backups", "simplecache::s3://bucket/backups"])
def test_bucket_without_its_driver_names_the_remedy(monkeypatch, url):
    monkeypatch.setitem(sys.modules, "fsspec.core", None)
    with pytest.raises(BucketError) as caught:
        open_bucket(url).is_empty()
    assert missing_driver_message("s3") in str(caught.value)


@pytest.mark.parametrize(("scheme", "named"), [("gcs", "gcsfs>="), ("sftp", "fsspec[sftp]"), ("oss", "ossfs")])
def test_message_names_the_package(scheme, named):
    assert named in missing_driver_message(scheme)


@pytest.mark.parametrize(("release", "advice"), [("1.0-ab", "extras: [az]"), ("current", "--node-option extras=az")])
def test_fleets_and_pools_are_told_their_own_setting(tmp_path, monkeypatch, release, advice):
    (tmp_path / release).mkdir()
    (tmp_path / release / ".complete").touch()
    monkeypatch.setattr("p2p.filestore.drivers.sysconfig.get_path", lambda name: str(tmp_path))
    monkeypatch.setattr(sys, "prefix", str(tmp_path / release))
    assert advice in missing_driver_message("abfs")
