"""``p2pctl fetch``: its flags and its report. `p2p.transfer.fetching` downloads the files."""
