"""A learning fleet on small disks, for ``test_small_disks.py``.

`fleet` runs it, `samples` measures the hosts from outside, and `levels` decides whether a figure grows with age.
"""
