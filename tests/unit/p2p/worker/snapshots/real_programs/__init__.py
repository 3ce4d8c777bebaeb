"""Generated programs that survive ``kill -9``, and the test that they survive the loss of their machine.

The program's side, which imports only the standard library:

program.py          draws a program from a seed
habits.py           what the programs of CI must cover
run.py              its processes and threads
launchers.py        the commands that start it, one of which is epoll_launcher.py
savers.py           ways to save work in the content of files
choosers.py         ways to find the last save by times, modes or links
learner.py          a saver that consumes the games in a followed folder
disk.py             the file operations of the savers
contents.py         what their files hold
history.py          the log of the `states` that the operations cause, and of their `times`

The node's side:

node.py             restores a snapshot, and creates the watcher
watched.py          runs one attempt under that watcher
restored.py         shows what a snapshot holds
subreaper.py        stands in for the runner
player.py           delivers the games
source.py           makes and checks the editions of a folder that others follow
guesses.py          replaces the node's guesses with random ones
"""
