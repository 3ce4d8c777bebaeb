"""Process setup for a node: its `import_path`, its memory `allocator`, and the restart after a crash (`respawn`).

`start_folder` returns a node to the data in its checkout, which `stored_node` reads.
`start_line` and `code_digest` tell other nodes how this one was started. The start itself is in `p2p.main`.
"""
