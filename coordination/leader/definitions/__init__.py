"""The cluster's definition of its kinds, schedules and loops.

The leader submits jobs from one definition: the jobs.yaml that was applied to the journal, or else the file that the
leader last read. A definition replaces another as a whole, and only if it is valid. A job gets all its fields at
submission, so no later definition changes it. `submitting.definition_in_force` holds the current definition.

    applying.py           applies a definition, returns to an earlier one or to the files, and reads a file again
    past_definitions.py   lists the last applied definitions
    replacing.py          replaces the populator's waiting jobs
    checks.py             builds the jobs that a definition would submit
    mistakes.py           finds valid definitions under which a fleet would stall, learn nothing or fill its disks
    credentials.py        seals the credentials of a jobs.yaml before it is applied
    changes.py            compares two definitions
"""
