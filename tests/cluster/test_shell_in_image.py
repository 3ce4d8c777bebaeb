"""``p2pctl shell --image``, on the engines of `test_containers`."""

from __future__ import annotations

import re

import pytest

from tests.cluster.test_containers import registries, site  # noqa: F401 - fixtures


@pytest.mark.campaign("interfaces")
def test_shell_runs_in_the_image_and_its_files_are_kept(site, tmp_path):  # noqa: F811
    said = site.p2pctl("shell", "--image", site.image, stdin="cp /etc/marker .; tty; exit 3\n")
    assert said.code == 3, said.err
    assert "/dev/pts/" in said.out
    assert site.p2pctl("fetch", re.search(r"p2pctl fetch (\S+)", said.err)[1], tmp_path).code == 0
    assert (tmp_path / "marker").read_text() == "in the image\n"
    assert site.engine.containers() == []
