"""A service follows and publishes in an image, confined, as another user, and on an untrusted node."""

import secrets
from contextlib import ExitStack

import pytest

from tests.cluster.access import test_job_user
from tests.cluster.access.test_job_user import needs_root, public
from tests.cluster.features.test_containers import registries, site
from tests.cluster.files.test_untrusted_training import Site
from tests.support.nodes import wait_until
from tests.support.secured import log_of

as_other_user = test_job_user.node
__all__ = ["as_other_user", "public", "registries", "site"]  # fixtures
pytestmark = pytest.mark.campaign("workloads")

# Each save waits until the previous one has come back through the window.
WORKER = """
mkdir -p out; test -d seen
for step in 1 2 3; do
    echo $step > out/$step
    until cat seen/0000000$step/out/$step 2> /dev/null; do sleep 0.1; done
done
while test -e seen/00000002; do sleep 0.1; done
echo done
exec sleep 600
"""


def check(node, **fields):
    name = f"saves-{secrets.token_hex(4)}"
    job = node.submit(
        command=["sh", "-ec", WORKER],
        service=True,
        name=name,
        follow={"seen": f"{name}@last1"},
        outputs=["out/*"],
        publish=name,
        requires={"cpus": 0.1, "gpus": 0},
        **fields,
    )
    node.wait_for(job, "running")
    wait_until(lambda: "done" in log_of(node, job) or node.job(job)["state"] != "running")
    record = node.job(job)
    assert (log_of(node, job).split(), record["attempt"]) == (["1", "2", "3", "done"], 1), record["error"]
    assert {warning["code"] for warning in record["warning_details"]} <= {"confined", "image"}
    node.request("POST", f"/jobs/{job}/cancel", {})


def test_in_an_image(site):
    check(site.node, image=site.image)


@needs_root
@pytest.mark.parametrize("confine", [False, True])
def test_as_another_user(as_other_user, confine):
    check(as_other_user, confine=confine)


def test_on_an_untrusted_node(tmp_path):
    with ExitStack() as running:
        site = Site(tmp_path, running)
        site.rent(1)
        check(site.own)
