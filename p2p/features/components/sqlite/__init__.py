"""Copies a SQLite database that one job keeps open to another job's folder. Every function blocks.

The formats are described at https://sqlite.org/fileformat2.html and https://sqlite.org/walformat.html.

    committed.py            reads the last committed state as one standalone file
    in_place.py             patches a copy that has open connections
    rows.py                 adds rows to a copy that its follower writes to
    row_program.py          the SQL for that, which runs in a process of its own
    side_files.py           finds the pages in a write-ahead log (WAL) or a rollback journal
    wal_index.py            the header of the -shm file
    files.py                opens a job's files, and takes or tests SQLite's locks
"""
