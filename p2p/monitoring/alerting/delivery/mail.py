"""Sends notices as plain-text e-mail through an SMTP server.

A 5xx response to the sender, the recipient or the message is a permanent failure. All other failures are retried,
including those of TLS and the login, which an operator can repair. TLS is never skipped if the settings ask for it.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
import smtplib
import socket
import ssl
from contextlib import closing, suppress
from email.header import Header
from email.mime.text import MIMEText
from email.utils import formatdate

from config.settings import SmtpSettings
from coordination.wording import plain
from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed

MAX_SUBJECT_CHARS = 300
MAX_RESPONSE_CHARS = 200
LOGIN_REQUIRED = 530
_FULL_NAME = re.compile(r"(?!localhost\.)((?!-)[a-zA-Z0-9-]{1,63}(?<!-)\.)+[a-zA-Z][a-zA-Z0-9-]{0,62}(?<!-)")
_ABOUT_EHLO = re.compile(r"\s(HELO|EHLO)\s", re.IGNORECASE)  # servers often delay this rejection until a later command


class Mail:
    """Sends notices to one address."""

    def __init__(self, settings: SmtpSettings, recipient: str, *, timeout_seconds: float) -> None:
        self.name = f"e-mail to {recipient}"
        self._settings, self._recipient, self._timeout_seconds = settings, recipient, timeout_seconds

    async def send(self, notice: AlertNotice) -> None:
        """Raises DeliveryFailed."""
        await asyncio.to_thread(self._send, compose(notice, self._settings.sender or "", self._recipient))

    async def close(self) -> None:
        """Each message has its own connection."""

    def _send(self, message: str) -> None:
        is_ready, name = False, ""
        try:
            with closing(self._connect()) as smtp:
                name = smtp.local_hostname = _own_name(smtp)
                self._prepare(smtp)
                is_ready = True
                smtp.sendmail(self._settings.sender or "", [self._recipient], message)
                with suppress(OSError):  # the server has accepted the message
                    smtp.quit()
        except smtplib.SMTPRecipientsRefused as error:
            code, response = error.recipients[self._recipient]
            why = f"the mail server {_rejection(error, _text(code, response), name)}"
            raise DeliveryFailed(why, retry=code < 500 or code == LOGIN_REQUIRED, only_this=True) from None
        except smtplib.SMTPResponseException as error:
            is_final = is_ready and error.smtp_code >= 500 and error.smtp_code != LOGIN_REQUIRED
            is_login = isinstance(error, smtplib.SMTPAuthenticationError)  # its text may repeat the credentials
            is_data = isinstance(error, smtplib.SMTPDataError)
            said = _text(error.smtp_code, error.smtp_error)
            why = f"rejected the login ({error.smtp_code})" if is_login else _rejection(error, said, name)
            raise DeliveryFailed(f"the mail server {why}", retry=not is_final, only_this=is_data) from None
        except (OSError, UnicodeError) as error:
            why = plain(getattr(error, "strerror", None) or error)[:MAX_RESPONSE_CHARS]
            text = f"cannot use the mail server {self._settings.host}: {why}"
            raise DeliveryFailed(text, retry=True, maybe_delivered=is_ready) from None

    def _connect(self) -> smtplib.SMTP:
        settings, seconds = self._settings, self._timeout_seconds
        where = (settings.host or "", settings.effective_port, "unknown")  # without a name, smtplib would query DNS
        if settings.security == "tls":
            return smtplib.SMTP_SSL(*where, timeout=seconds, context=self._context())
        return smtplib.SMTP(*where, timeout=seconds)

    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self._settings.ca_file)

    def _prepare(self, smtp: smtplib.SMTP) -> None:
        settings = self._settings
        if settings.security == "starttls":
            smtp.starttls(context=self._context())
        smtp.ehlo_or_helo_if_needed()
        if settings.username is None or settings.password is None:
            return
        user, password = settings.username, settings.password.get_secret_value()
        if (user + password).isascii():
            smtp.login(user, password)
            return
        # smtplib encodes credentials as ASCII, but RFC 4616 specifies UTF-8.
        credentials = base64.b64encode(f"\0{user}\0{password}".encode()).decode()
        code, response = smtp.docmd("AUTH", f"PLAIN {credentials}")
        if code != 235:
            raise smtplib.SMTPAuthenticationError(code, response)


def _own_name(smtp: smtplib.SMTP) -> str:
    """The argument of EHLO, which must be a full domain name or an address literal (RFC 5321 §4.1.1.1)."""
    if _FULL_NAME.fullmatch(name := socket.gethostname().removesuffix(".")):
        return name
    assert smtp.sock is not None
    address = smtp.sock.getsockname()[0].partition("%")[0]
    return f"[IPv6:{address}]" if ":" in address else f"[{address}]"


def _rejection(error: smtplib.SMTPException, said: str, name: str) -> str:
    if isinstance(error, smtplib.SMTPHeloError) or (name and _ABOUT_EHLO.search(f"{said} ")):
        return f"rejected this node's name in EHLO, {name}: {said}"
    return f"responded with {said}"


def compose(notice: AlertNotice, sender: str, recipient: str) -> str:
    """The message. Its Message-ID is the same on every try and node, so that mail programs drop duplicates."""
    subject, body = _of_job(notice) if notice.job else _of_alert(notice)
    message = MIMEText(body.encode(errors="replace").decode(), "plain", "utf-8")
    message["From"], message["To"] = sender, recipient
    message["Subject"] = _as_text(f"[p2p] {plain(subject)}"[:MAX_SUBJECT_CHARS])
    message["Date"] = formatdate(notice.at, usegmt=True)
    digest = hashlib.sha256(f"{notice.id} {recipient}".encode(errors="replace")).hexdigest()[:32]
    message["Message-ID"] = f"<{digest}@{sender.partition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"
    return message.as_string(maxheaderlen=998)


def _as_text(subject: str) -> str:
    """Encodes a subject that is not ASCII, or that a mail program would decode: a job may be named ``=?utf-8?…?=``."""
    if subject.isascii() and "=?" not in subject:
        return subject
    return Header(subject.encode(errors="replace"), "utf-8", header_name="Subject").encode()


def _of_job(notice: AlertNotice) -> tuple[str, str]:
    return str(notice.job["subject"]), f"{notice.message}\n\n    {notice.job['command']}\n"


def _of_alert(notice: AlertNotice) -> tuple[str, str]:
    state = {"raised": notice.severity, "standing": f"still {notice.severity}"}.get(notice.state, notice.state)
    subject = f"{state}: {notice.alert} on {notice.node}"
    return subject, f"{subject}\n\n{notice.message}\n\nRaised: {formatdate(notice.since, usegmt=True)}\n"


def _text(code: int, response: bytes | str) -> str:
    words = response.decode(errors="replace") if isinstance(response, bytes) else response
    return plain(f"{code} {words}")[:MAX_RESPONSE_CHARS]
