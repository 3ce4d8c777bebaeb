"""An admin's job resumes on a trusted node from what an untrusted node has saved."""

from __future__ import annotations

from pathlib import Path

from tests.support import cli, inside
from tests.support.secured import log_of, secured_node
from tests.support.untrusted_nodes import untrusted_node
from tests.unit.p2p.worker.behalf.conftest import needs_landlock  # noqa: F401

# The checkpoint is code, as a pickle is.
TRAIN = """
saved=$P2P_CHECKPOINT_DIR/step-1.sh
if [ -e $saved ]; then . $saved; exit; fi
echo "$FORGED" > $saved
exit 1
"""


def test_job_that_resumes_from_an_untrusted_node_can_neither_read_the_token_nor_submit(tmp_path):
    with secured_node(tmp_path / "own") as own, untrusted_node(own, tmp_path / "rented"):
        client = {"via": own, "P2P_TLS_CA": own.settings["tls_ca"], "P2P_TOKEN": own.token}
        token_file = Path(own.folder, own.settings["auth_token_file"])
        assert token_file.read_text().strip() == own.token
        assert "members' jobs, are confined" in inside.p2pctl("cluster", "confinement", **client).out
        assert inside.p2pctl("nodes", "cordon", "n1", **client).code == cli.DONE
        forged = f"p2pctl submit --no-cwd -- true; cat {token_file}"
        job = own.submit(command=["sh", "-c", TRAIN], env={"FORGED": forged}, max_attempts=1)
        assert own.wait_for(job, "completed", "failed")["worker"] == "rented"
        for words in (("nodes", "cordon", "rented"), ("nodes", "uncordon", "n1"), ("retry", job)):
            assert inside.p2pctl(*words, **client).code == cli.DONE

        waited = inside.p2pctl("wait", job, **client)
        record = own.job(job)
        cause = "confined, because it starts from files that derive from the untrusted node rented"
        assert (record["state"], record["attempt"], record["worker"]) == ("failed", 2, "n1")
        assert own.token not in log_of(own, job) and record["unconfined_on"] == []
        assert "is confined and cannot use the cluster" in log_of(own, job, "stderr")
        assert len(own.request("GET", "/jobs")[1]["jobs"]) == 1
        assert cause in record["error"] and "--trusted-only" in record["error"]
        for result in (waited, *(inside.p2pctl(command, job, **client) for command in ("job", "why"))):
            assert cause in " ".join((result.out + result.err).split())

        private = own.submit(command=["true"], inputs={"in": f"file://{token_file}"}, confine=True, max_attempts=1)
        assert "it was confined, because it was submitted with" in own.wait_for(private, "completed", "failed")["error"]

        turned_off = inside.p2pctl("cluster", "confinement", "off", **client).out
        assert "confinement is off" in turned_off
        assert inside.p2pctl("retry", job, **client).code == cli.DONE
        assert "attempt 3 started unconfined on n1" in inside.p2pctl("wait", job, **client).out
        assert own.token in log_of(own, job), "without confinement, the forged checkpoint works"
