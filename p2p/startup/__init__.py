"""Process setup for a node: its `import_path`, its memory `allocator`, and the restart after a crash (`respawn`).

`start_line` and `code_digest` tell other nodes how this one was started. The start itself is in `p2p.main`.
"""
