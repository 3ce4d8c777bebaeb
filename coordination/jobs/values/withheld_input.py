"""How ``p2pctl run`` marks a job that does not get the data which was piped into that command. Pure.

The job has an empty ``stdin``, and a variable whose value is the client's guess whether the program reads its input.
"""

VARIABLE = "P2PCTL_WITHHELD_INPUT"
EXPECTED, UNEXPECTED = "expected", "unexpected"
REMEDY = "add --stdin to pass that data, or `< /dev/null` if the program does not need it"
