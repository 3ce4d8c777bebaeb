"""The notifications of jobs on real nodes (docs/guides/schedules.md)."""

from __future__ import annotations

from pathlib import Path

import yaml

from tests.runbook import interpreter
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.servers.smtp_server import SmtpServer
from tests.support.sources.documents import Page, activated, run


def test_guide_works_and_a_restart_during_an_outage_loses_nothing(tmp_path: Path) -> None:
    with Page("docs/guides/schedules.md") as page:
        (schedule, submit, look), (settings,) = page.take("bash"), map(yaml.safe_load, page.take("yaml"))
    password = tmp_path / settings["smtp"]["password_file"]
    password.parent.mkdir()
    password.touch(0o600)
    password.write_text("secret\n")
    (project := tmp_path / "project").mkdir()
    (tmp_path / "bin").mkdir()
    interpreter.install(tmp_path / "bin")
    with SmtpServer(login=("cluster", "secret")) as server:
        server.responses[""] = "421 busy"
        settings["smtp"] |= {"host": "127.0.0.1", "port": server.port, "security": "none"}
        settings["alerts"] = {"command": ["sh", "-c", 'echo "$P2P_ALERT_JOB $P2P_ALERT_FAILED" >> paged']}
        with NodeProcess(tmp_path, ["--no-populate"], settings) as node:
            shell = {"P2P_URL": node.url, "PATH": f"{tmp_path}/bin:{activated()['PATH']}"}
            said = p2pctl("sbatch", "--mail-type=FAIL", "--wrap=true", via=node, cwd=tmp_path)
            assert said.code == 0 and "no e-mail is sent" in said.err and "p2pctl jobs notify --email" in said.err
            id = run(submit, project, **shell).split()[-1]
            wait_until(lambda: "421 busy" in str(node.job(id).get("notifications")))
            assert "not delivered yet (e-mail to you@example.org)" in p2pctl("job", id, via=node).out
            node.kill()
            server.responses.clear()
            node.start()
            wait_until(lambda: node.job(id)["notifications"][0]["state"] == "sent")
            assert id in run(look, tmp_path, **shell)
            scheduled = run(schedule, tmp_path, **shell)
            assert "30 3 * * *" in scheduled and "nightly is dropped" in scheduled
    (mail,) = server.received
    assert mail.recipients == ["you@example.org"] and "failed: 2 completed, 1 failed" in mail.message.get_content()
    assert (tmp_path / "paged").read_text() == f"{id} 1\n"
