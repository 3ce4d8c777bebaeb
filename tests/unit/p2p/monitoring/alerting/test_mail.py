"""E-mail, against an SMTP server on loopback."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path
from typing import Any

import pytest

from config import settings
from config.access import SettingsError
from config.settings import AlertSettings, SmtpSettings
from p2p.monitoring.alerting.delivery.mail import Mail
from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from tests.support.certificates import Authority
from tests.support.patience import HUNG
from tests.support.servers.smtp_server import SmtpServer
from tests.unit.p2p.monitoring.alerting.receiver import raised, until

ANN = "ann@example.org"


def smtp_of(server: SmtpServer, **more: Any) -> SmtpSettings:
    usual = {"host": "127.0.0.1", "port": server.port, "security": "none", "sender": "p2p@example.org"}
    return SmtpSettings(**usual | more)


async def send(server: SmtpServer, subject: str = "done", **more: Any) -> None:
    job: dict[str, Any] = {"subject": subject, "command": "p2pctl job a"}
    notice = AlertNotice("job", "job/a/1", "job_end", "info", f".\n{subject}", "notify", "n1", 1.0, 1.0, job=job)
    await Mail(smtp_of(server, **more), ANN, timeout_seconds=HUNG).send(notice)


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> tuple[ssl.SSLContext, Path]:
    authority, context = Authority(tmp_path_factory.mktemp("ca")), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue("smtp"))
    return context, authority.ca


@pytest.mark.parametrize(("security", "password"), [("starttls", "secret"), ("tls", "pässwörd")])
async def test_login_and_message_are_encrypted(tls: tuple[ssl.SSLContext, Path], security: str, password: str) -> None:
    with SmtpServer(tls=tls[0], implicit=security == "tls", login=("p2p", password)) as server:
        await send(server, security=security, ca_file=tls[1], username="p2p", password=password)
    assert [(mail.recipients, mail.encrypted) for mail in server.received] == [([ANN], True)]


@pytest.mark.parametrize("offered", [True, False], ids=["unknown CA", "no STARTTLS"])
async def test_nothing_is_sent_without_verified_tls(tls: tuple[ssl.SSLContext, Path], offered: bool) -> None:
    with SmtpServer(tls=tls[0] if offered else None) as server, pytest.raises(DeliveryFailed) as failure:
        await send(server, security="starttls", username="p2p", password="secret")
    assert failure.value.retry and ("certificate" if offered else "STARTTLS") in str(failure.value)
    assert {line.split()[0].upper() for line in server.commands} <= {"EHLO", "STARTTLS"}


@pytest.mark.parametrize(
    ("command", "response", "retry"),
    [
        ("", "421 busy", True),
        ("mail", "530 log in", True),
        ("rcpt", "450 greylisted", True),
        ("rcpt", "550 no such user", False),
        ("data", "554 spam", False),
    ],
)
async def test_only_a_rejected_address_or_message_is_permanent(command: str, response: str, retry: bool) -> None:
    with SmtpServer() as server, pytest.raises(DeliveryFailed, match=response) as failure:
        server.responses[command] = response
        await send(server)
    assert failure.value.retry is retry


@pytest.mark.parametrize(
    "name",
    [
        *("gpu1", "", "(none)", "gpu_1.example.org", "größe.example.org", "a b.example.org", "-a.example.org"),
        *("a..org", "192.0.2.1", "localhost.localdomain", "a" * 64 + ".org", "a.org\n"),
    ],
)
async def test_ehlo_has_an_address_literal_without_a_full_host_name(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: name)
    with SmtpServer() as server:
        await send(server)
    assert server.commands[0] == "ehlo [127.0.0.1]"


@pytest.mark.parametrize("name", ["gpu-1.Example.org", "1.xn--bcher-kva.example."])
async def test_ehlo_has_the_full_host_name(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: name)
    with SmtpServer() as server:
        await send(server)
    assert server.commands[0] == f"ehlo {name.removesuffix('.')}"


async def test_ehlo_has_an_ipv6_literal_on_an_ipv6_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu1")
    try:
        server = SmtpServer(host="::1")
    except OSError:
        pytest.skip("this host has no IPv6")
    with server:
        await send(server, host="::1")
    assert server.commands[0] == "ehlo [IPv6:::1]"


@pytest.mark.parametrize(
    ("commands", "response"),
    [
        (["rcpt"], "504 5.5.2 <gpu1.lan>: Helo command rejected: need fully-qualified hostname"),
        (["mail"], "550 Access denied - Invalid HELO name"),
        (["ehlo", "helo"], "501 Syntactically invalid argument"),
    ],
)
async def test_error_names_a_rejected_host_name(
    commands: list[str], response: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu1.lan")
    with SmtpServer() as server, pytest.raises(DeliveryFailed) as failure:
        server.responses = dict.fromkeys(commands, response)
        await send(server)
    assert str(failure.value) == f"the mail server rejected this node's name in EHLO, gpu1.lan: {response}"


@pytest.mark.parametrize("response", ["554 <p2p@example.org>: Sender address rejected", "550 <helo@a.org>: unknown"])
async def test_error_does_not_guess_why_a_recipient_was_refused(response: str) -> None:
    with SmtpServer() as server, pytest.raises(DeliveryFailed) as failure:
        server.responses["rcpt"] = response
        await send(server)
    assert str(failure.value) == f"the mail server responded with {response}"


async def test_rejected_login_is_retried_and_does_not_reveal_the_password() -> None:
    with SmtpServer(login=("p2p", "right")) as server, pytest.raises(DeliveryFailed) as failure:
        await send(server, username="p2p", password="wrong")
    assert (str(failure.value), failure.value.retry) == ("the mail server rejected the login (535)", True)


@pytest.mark.parametrize(
    "name", ["=?utf-8?q?a=0ABcc:_eve@example.org?=", "a\nBcc: eve@example.org", "größe 😀 " * 20 + "x", "x" * 250]
)
async def test_job_name_stays_text(name: str) -> None:
    with SmtpServer() as server:
        await send(server, name)
    message = server.received[0].message
    assert message["Subject"] == f"[p2p] {name}".replace("\n", " ") and "Bcc" not in message
    assert message.get_content().startswith(f".\n{name}") and server.received[0].raw.isascii()


async def test_alerts_are_mailed_to_each_address() -> None:
    with SmtpServer() as server:
        server.responses["rcpt to:<gone"] = "550 no such user"
        notifier = AlertNotifier(AlertSettings(emails=("gone@example.org", ANN)), "n1", smtp=smtp_of(server))
        await notifier.start()
        notifier.on_events([(1, raised("disk_low", at=1.0))])
        await until(lambda: notifier.stats["alerts_told"] + notifier.stats["alerts_given_up"] == 2)
        await notifier.stop()
    assert server.subjects(ANN) == server.subjects() == ["[p2p] warning: disk_low on n1"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("alerts: {emails: [a@example.org]}", "smtp.host"),
        ("smtp: {host: mail}", "sender"),
        ("smtp: {host: 'mail:25', sender: a@b.org}", "without a scheme or a port"),
        ("smtp: {host: mail, sender: 'A <a@b.org>'}", "not an e-mail address"),
        ("smtp: {host: mail, sender: a@b.org, username: a}", "password_file"),
        ("smtp: {host: mail, sender: a@b.org, username: a, password: b}", "put it in a file"),
        ("smtp: {host: mail, sender: a@b.org, username: a, password_file: FILE, security: none}", "unencrypted"),
    ],
)
def test_invalid_settings_are_rejected(tmp_path: Path, text: str, error: str) -> None:
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "cluster.yaml").write_text(text.replace("FILE", str(tmp_path / "password")))
    with pytest.raises(SettingsError, match=error):
        settings.load(["--config", str(tmp_path / "cluster.yaml")], {})
