"""Generated programs that survive ``kill -9``, and the test that they survive the loss of their machine.

`program` draws some `savers` from a seed. They write through `disk`, which logs each of the folder's `states`.
`watched` runs a program under the real watcher.
"""
