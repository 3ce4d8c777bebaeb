"""The names in an attempt's folder (`p2p.job_folder.folder_layout`) that only earlier releases have used."""

TEMPORARY = ".p2p-tmp"  # $TMPDIR of a confined attempt that 0.4.0 has started
