"""``p2pctl fleet upgrade`` from the first release that has it, while a job runs."""

from __future__ import annotations

from tests.lab import packages
from tests.lab.lab import Lab
from tests.lab.spec import HOSTS
from tests.support.builds import unpack


def test_jobs_survive_and_new_jobs_beside_them_keep_their_outputs(tmp_path):
    old = packages.build_wheel(tmp_path / "dist", source=unpack("cbc1c88c", tmp_path / "source"))
    with Lab(HOSTS[:1]) as lab:
        host, laptop = lab["box-1"], lab.laptop
        lab.install()
        laptop.write({f"old/{old.name}": old.read_bytes(), "work/leave.sh": "hostname > $P2P_OUTPUT_DIR/host"})
        lab.up(f"--package old/{old.name}")
        host.run("mkfifo gate")
        running = laptop.run("p2pctl submit --no-cwd --max-attempts 1 -- sh -c 'cat ~/gate'").strip()
        lab.wait_for(running, "running")

        laptop.run("p2pctl fleet upgrade --accept-pause")
        new = laptop.run("p2pctl submit --working-dir work -- sh leave.sh").strip()
        assert laptop.run(f"p2pctl wait {new} >&2; p2pctl fetch {new} out >&2; cat out/host") == "box-1\n"
        host.run("echo survived > gate")
        assert lab.wait_for(running, "completed")["attempt"] == 1
        assert laptop.run(f"p2pctl logs {running}") == "survived\n"
