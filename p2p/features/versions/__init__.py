"""Lets a job exchange versions with the cluster while it runs, so that it can stay loaded.

The design is in docs/internals/versions.md. The leader's side is `coordination.leader.versions.live_files`.

    node.py                 what this adds to a node
    following.py            keeps the windows in a job's `follow` current
    publishing.py           offers a service's saves to the leader, and pauses the service when told to
       └── saves.py         finds the paths whose save is complete, stores them, and deletes old ones
           └── save_times.py    guesses when a save is complete
"""
