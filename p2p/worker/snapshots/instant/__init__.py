"""Captures a folder as it was at one instant, for snapshots and for the editions of followed folders alike. Blocks.

A try lists the folder, copies its busy files, and lists it again. Whatever both scans found existed at the instant
between them. The files are then read, and each must prove that it still is as it was at that instant.

The first tries leave the job alone. After them, the processes that seem to write are paused around the instant. A
pause only makes the files hold still. The proof is the same with and without it.

Read `tries` first. `reading` has the steps of one try, `failures` what the failed ones have shown, and `pause_choice`
the processes to pause. `subject` is what a caller provides.

Three guesses decide whether a try succeeds and how long a pause takes, but never what is captured: which files are
busy (`Instants._is_busy`), which chunks are read first (`FileCopy.hot_chunks`), and which processes are paused
(`PauseChoice.processes`).
"""
