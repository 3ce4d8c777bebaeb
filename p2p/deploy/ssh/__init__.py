"""SSH connections to hosts, with the user's OpenSSH configuration."""
