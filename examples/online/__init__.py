"""Self-play in which the games and the training overlap. The game, the search and the network are those of `learner`.

    play  play  play  --- games/ -->  learn
      ^     ^     ^                     |
      +-----+-----+------ models/ ------+

`learn` and `play` are ordinary programs that share two folders, which `folders` describes. On one machine, start them
in the same directory. On a cluster, `p2p.yaml` has each of them follow the other's folder.

Each side waits for the other if it is ahead. The learner takes one step per `GAMES_A_STEP` new games, and the players
stop when two rounds of their games are waiting. The order of the games depends on timing, so runs are not reproducible.
"""
