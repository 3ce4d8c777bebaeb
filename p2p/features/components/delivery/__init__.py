"""Followed folders. docs/internals/followed-folders.md has the design. In the order in which a file passes through:

source_folder.py        decides when a source's folder becomes a new edition
source_files.py         decides how each of its files is read, or that it is withheld
source_streams.py       reads its growing files and databases for one edition
growing_files.py        brings the growing ones to one instant
truncations.py          tells an append from a rewrite
cutting.py              reads a growing file or a database as pieces
editions.py             the model of an edition: versions of files, and their pieces
volumes.py              stores an edition as small trees
roles.py                guesses which files are games, and which are models
releases.py             holds new games until a snapshot has them
publishers.py           announces editions to the leader
followers.py            polls for them, and downloads them
plan.py                 compares an edition with the ledger
lines.py                finds the lines that a follower lacks
followed_folder.py      carries out the plans
file_updates.py         replaces, extends and deletes a follower's files
database_updates.py     updates its databases
local_folder.py         its paths and files
reads.py                shows whether the follower has read a file
unread_ends.py          finds the open files that it has stopped reading
repetitions.py          what happens to work that a resumed source repeats
ledger.py               what has been delivered
in_snapshots.py         the folder as a part of the follower's snapshots
"""
