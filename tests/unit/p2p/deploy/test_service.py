"""The systemd unit: the settings that let jobs survive a restart, and verification by systemd."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from p2p.deploy import service
from p2p.deploy.service import ProbedMachine
from tests.support.platforms.programs import needs

SHIPPED = service.UNIT_FILE.read_text()


def machine(*, uid: int = 0, systemd: int | None = 255) -> ProbedMachine:
    home = "/root" if uid == 0 else "/home/ann"
    return ProbedMachine(
        home=home, user="root" if uid == 0 else "ann", uid=uid, python="/usr/bin/python3", systemd=systemd
    )


def said(text: str) -> dict[str, str]:
    lines = [line for line in text.splitlines() if re.match(r"^[A-Za-z]+=", line)]
    return dict(line.split("=", 1) for line in lines)


def test_restarting_the_node_leaves_its_jobs_alone() -> None:
    told = said(SHIPPED)
    assert (told["KillMode"], told["OOMPolicy"], told["Restart"]) == ("process", "continue", "always")
    assert (told["Delegate"], told["DelegateSubgroup"]) == ("yes", "node")  # neither is safe without the other
    assert (told["TasksMax"], told["LimitMEMLOCK"]) == ("infinity", "infinity")


def test_unit_omits_settings_that_would_harm_jobs() -> None:
    harmful = re.split(
        " ",
        "NoNewPrivileges PrivateDevices DevicePolicy DeviceAllow ProtectClock ProtectKernelModules "
        "CapabilityBoundingSet ProtectControlGroups PrivateTmp ProtectSystem ProtectHome RestrictNamespaces "
        "MemoryDenyWriteExecute SystemCallFilter RestrictSUIDSGID OOMScoreAdjust MemoryMax ProtectKernelLogs",
    )
    assert not set(harmful) & set(said(SHIPPED))
    for word in harmful:
        assert f"{word}" in SHIPPED, f"{word}: left out without a reason"


def test_the_token_is_named_by_its_file_only() -> None:
    assert not re.search(r"^Environment=", SHIPPED, re.M) and "AUTH_TOKEN_FILE=" in SHIPPED
    assert "AUTH_TOKEN=" not in SHIPPED


def test_root_gets_a_system_unit_and_other_users_a_user_unit() -> None:
    root, ann = machine(), machine(uid=1000)
    assert service.unit_path("p2p", root) == "/etc/systemd/system/p2p.service"
    assert service.unit_path("p2p", ann) == "/home/ann/.config/systemd/user/p2p.service"
    assert said(service.unit("/opt/x", root))["WantedBy"] == "multi-user.target"
    told = said(service.unit("/home/ann/x", ann))
    assert told["WantedBy"] == "default.target" and not {"User", "Group", "After", "Wants"} & set(told)
    assert told["ExecStart"] == "/bin/sh /home/ann/x/fleet/run" and told["WorkingDirectory"] == "/home/ann/x"


def test_unit_for_older_systemd_omits_unsupported_settings() -> None:
    told = said(service.unit("/opt/x", machine(systemd=252)))
    assert not {"Delegate", "DelegateSubgroup", "RestartSteps", "RestartMaxDelaySec"} & set(told)
    assert told["RestartSec"] == "5" and told["KillMode"] == "process"


@pytest.mark.parametrize(
    ("wanted", "systemd", "kind"),
    [("auto", 255, "systemd"), ("auto", None, "nohup"), ("nohup", 255, "nohup"), ("systemd", 255, "systemd")],
)
def test_service_kind_selection(wanted: str, systemd: int | None, kind: str) -> None:
    assert service.kind(wanted, machine(systemd=systemd)) == kind


@pytest.mark.parametrize("uid", [0, 1000])
def test_unit_passes_systemd_analyze_verify(tmp_path: Path, uid: int) -> None:
    analyze = needs("systemd-analyze")
    version = int(re.split(r"[ .~]", subprocess.run([analyze, "--version"], capture_output=True, text=True).stdout)[1])
    unit = tmp_path / "p2p-orchestrator.service"
    unit.write_text(service.unit(str(tmp_path), machine(uid=uid, systemd=version)))
    done = subprocess.run(
        [analyze, "verify", *(["--user"] if uid else []), str(unit)],
        capture_output=True,
        text=True,
        env={"PATH": "/usr/bin:/bin", "XDG_RUNTIME_DIR": str(tmp_path), "HOME": str(tmp_path)},
    )
    mine = [line for line in (done.stdout + done.stderr).splitlines() if str(unit) in line or unit.name in line]
    assert mine == [] and done.returncode == 0, done.stderr


def test_hardened_unit_is_valid_and_has_a_lower_exposure(tmp_path: Path) -> None:
    """Uses the score from `systemd-analyze security`, where lower is better."""
    analyze, unit = needs("systemd-analyze"), tmp_path / "p2p-orchestrator.service"
    unit.write_text(service.unit(str(tmp_path), machine(systemd=252)))

    def exposure() -> float:
        command = [analyze, "security", "--offline=yes", "--no-pager", str(unit)]
        done = subprocess.run(
            command, capture_output=True, text=True, env={"PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
        )
        assert "Unknown" not in done.stderr and "Failed" not in done.stderr, done.stderr
        return float(re.findall(r"exposure level for [^:]+: ([0-9.]+)", done.stdout)[0])

    before = exposure()
    more = service.UNIT_FILE.with_name("hardened.conf").read_text()
    unit.write_text(unit.read_text().replace("[Install]", f"{more}\n[Install]"))
    assert exposure() < before - 1


def test_systemd_analyze_detects_a_misspelled_setting(tmp_path: Path) -> None:
    analyze = needs("systemd-analyze")
    unit = tmp_path / "p2p-orchestrator.service"
    unit.write_text(service.unit(str(tmp_path), machine(systemd=252)).replace("KillMode=process", "KilMode=process"))
    done = subprocess.run([analyze, "verify", str(unit)], capture_output=True, text=True)
    assert "KilMode" in done.stderr


def test_the_environment_survives_the_shell(tmp_path: Path) -> None:
    odd = {"A": 'it\'s $HOME `x` "y" \\', "B": "", "C": "a b#c"}
    file = tmp_path / "env"
    file.write_text(service.environment(odd))
    script = f'set -a; . {file}; set +a; exec python3 -c "import os, json; print(json.dumps(dict(os.environ)))"'
    done = subprocess.run(["/bin/sh", "-c", script], capture_output=True, text=True, check=True)
    import json

    told = json.loads(done.stdout)
    assert {name: told[name] for name in odd} == odd
