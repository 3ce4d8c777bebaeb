"""What the node mounts and unpacks for a container."""

from __future__ import annotations

import io
import json
import socket
import tarfile

import pytest

from p2p.features.containers import host_mounts, job_copies
from p2p.features.containers.applied import AppliedImage
from p2p.features.containers.engines import ContainerMount
from p2p.features.containers.exports import Exports
from p2p.worker.hooks import Denied


def test_source_of_a_mount_has_no_part_that_a_job_can_swap(confining):
    job, shared, readable = confining.job(), str(confining.shared), str(confining.readable)
    (confining.shared / "sub").mkdir()
    (alias := confining.folder / "alias").symlink_to(shared)
    (link := confining.shared / "link").symlink_to(readable)
    assert host_mounts.for_job(job, [f"{alias}/sub", "/nowhere"]) == (
        ContainerMount(shared, shared),
        ContainerMount(shared, str(alias)),
    )
    assert host_mounts.for_job(job, [str(link)]) == (ContainerMount(readable, str(link), writable=False),)


def test_socket_of_the_host_is_not_mounted(confining, monkeypatch):
    monkeypatch.chdir(confining.readable)
    with socket.socket(socket.AF_UNIX) as stand_in:
        stand_in.bind("engine.sock")
        with pytest.raises(Denied, match="neither a file nor a directory"):
            host_mounts.for_job(confining.job(), [f"{confining.readable}/engine.sock"])


def test_job_gets_no_hard_link_to_the_cached_files_of_an_image(host):
    job, cached = host.job(image_start="/app"), host.folder / "node/image-files"
    (cached / "venv").mkdir(parents=True)
    (cached / "venv/pyvenv.cfg").write_text("of the image")
    job_copies.make(job, {"/app": cached}, AppliedImage(), ())
    assert (job.work / "venv/pyvenv.cfg").read_text() == "of the image"
    assert (job.work / "venv/pyvenv.cfg").samefile(cached / "venv/pyvenv.cfg") != host.confines


@pytest.mark.parametrize(
    ("found", "members"),
    [("/app", [(".", "d"), ("a", "l"), ("a/sub/key", "f")]), ("/app", [(".", "l"), ("sub/key", "f")]), ("/../..", [])],
)
def test_forged_export_writes_nothing_outside_the_cache(confining, found, members):
    (confining.private / "sub").mkdir()
    text, archive = json.dumps([found, True]).encode(), confining.folder / "archive"
    with tarfile.open(archive, "w") as file:
        for name, kind in [("found", "f"), *members]:
            header = tarfile.TarInfo(name)
            header.type = {"d": tarfile.DIRTYPE, "l": tarfile.SYMTYPE, "f": tarfile.REGTYPE}[kind]
            header.linkname, header.size = str(confining.private) * (kind == "l"), len(text) * (kind == "f")
            file.addfile(header, io.BytesIO(text))
    exports = Exports(confining.folder / "node", None)
    exports._make_draft()
    with pytest.raises(OSError, match="cannot be unpacked"):
        exports._unpack(archive, confining.folder / "node/image-files/entry")
    assert not (confining.private / "sub/key").exists()
