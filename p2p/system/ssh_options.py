"""Options that make OpenSSH's client run one command on plain pipes, whatever the user has configured for sessions."""

from __future__ import annotations

# ssh uses the first value that it gets for a setting, and reads its command line before its files.
PLAIN_COMMAND = (
    "-T",
    # OpenSSH before 8.7 lacks the next three. A list of their names would replace the user's own IgnoreUnknown.
    "-oIgnoreUnknown=*",
    "-oSessionType=default",
    "-oStdinNull=no",
    "-oForkAfterAuthentication=no",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
    "-oClearAllForwardings=yes",  # the user's own session may hold their ports
    "-oForwardX11=no",
    "-oLogLevel=ERROR",  # QUIET would hide the reason for a failure, and DEBUG would bury it
)
