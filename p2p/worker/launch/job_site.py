"""Sets up what all jobs of a node share, away from the node's credentials: their folders, commands and user. Blocks."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import NamedTuple

from config.atomic_files import write_atomically
from config.settings import Settings
from p2p.filestore.storing import job_storage
from p2p.system.job_user import JobUser, UnusableJobUser
from p2p.worker.confinement.site import ConfinementSite
from p2p.worker.folders import job_folders
from p2p.worker.launch import user_processes
from p2p.worker.machine import job_environment

COMMANDS, CA_FILE = "bin", "ca.pem"
_CERTIFICATE = re.compile(rb"-----BEGIN ([A-Z0-9 ]*CERTIFICATE)-----.*?-----END \1-----", re.DOTALL)


class JobSite(NamedTuple):
    commands: Path | None = None  # the folder of `job_environment.COMMANDS`
    tls_ca: Path | None = None  # the certificate authority that a job must trust to talk to this node
    user: JobUser | None = None
    confinement: ConfinementSite | None = None  # None if the node runs no jobs


def prepare(settings: Settings) -> JobSite:
    """Raises Unusable and OSError."""
    site = _prepare_folders(settings)
    if not settings.worker:
        return site
    job_folders.create_records(settings.data_dir / job_storage.JOBS)
    storage = site.commands.parent if site.commands is not None else settings.data_dir
    own = [storage / COMMANDS, storage / job_environment.GUARDS, *filter(None, [site.tls_ca])]
    return site._replace(confinement=ConfinementSite(settings, storage, own, site.user))


def _prepare_folders(settings: Settings) -> JobSite:
    data_dir = settings.data_dir
    user = _job_user(settings)
    credentials = _credential_folders(settings) if settings.worker else []
    storage = job_storage.prepare(data_dir, settings.node_id, os.environ, credentials=credentials, user=user)
    if not settings.worker:
        return JobSite()
    if storage is None or not (credentials or user):
        if user is not None:
            raise UnusableJobUser("this user can enter no place for job folders; set XDG_STATE_HOME to one")
        commands = job_environment.make_commands(data_dir / COMMANDS, os.environ)
        return JobSite(commands, settings.tls_ca)
    if (data_dir / COMMANDS).exists():  # running jobs may have it in their PATH
        job_environment.make_commands(data_dir / COMMANDS, os.environ)
    env = dict(os.environ)
    if user is not None:
        env["PATH"] = os.pathsep.join(filter(user.can_reach, os.get_exec_path()))  # where `python` is looked for
        shared = [storage / COMMANDS, storage / job_environment.GUARDS]
        folders = [storage, *shared, data_dir / job_storage.JOBS, data_dir / job_storage.SETUP]
        user = user_processes.settle(user, storage, folders)
    commands = job_environment.make_commands(storage / COMMANDS, env, data_dir)
    site = JobSite(commands, settings.tls_ca and storage / CA_FILE, user)
    copy_ca(settings, site)
    return site


def _job_user(settings: Settings) -> JobUser | None:
    if settings.work.job_user is None or not settings.worker:
        return None
    user = JobUser.named(settings.work.job_user)
    user_processes.check_installation(user)
    user_processes.close_data_dir(settings.data_dir)
    return user


def _credential_folders(settings: Settings) -> list[Path]:
    if settings.auth_token is None:
        return []
    return [settings.data_dir, *(file.parent for file in (settings.auth_token_file, settings.tls_key) if file)]


def copy_ca(settings: Settings, site: JobSite) -> None:
    """Updates the jobs' copy of the CA's certificates. The original is beside private keys. Raises OSError."""
    if settings.tls_ca is None or site.tls_ca is None or site.tls_ca == settings.tls_ca:
        return
    content = b"".join(found[0] + b"\n" for found in _CERTIFICATE.finditer(settings.tls_ca.read_bytes()))
    if not site.tls_ca.exists() or site.tls_ca.read_bytes() != content:
        write_atomically(site.tls_ca, content, mode=0o644)
