"""Keeps the queue and the disks from filling up.

`retention` deletes the records of old jobs. `file_expiry` carries out the plan of `coordination.space`, for which
`space_survey` collects the facts, and `space_holds` stops the jobs of users whose results fill the disks.
"""
