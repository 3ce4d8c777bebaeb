"""Programs to run as jobs. `learner` trains a network by self-play, and `online` does so with a learner and players
that run at the same time. `spirals` is the small training project of the README and the tutorial.

The orchestrator does not import anything from here; it starts these programs as it would start yours.
"""
