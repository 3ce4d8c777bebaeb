"""Membership: SWIM gossip with Lifeguard's refinements. It only reports liveness, and never moves jobs or votes.

Every second a node pings one member, in shuffled rounds. Without an ack in half a second, it asks three others to ping
that member. If they fail too, the member is *suspect*. It can refute that by raising its incarnation. Otherwise it is
*dead* after a timeout that shrinks with each confirmation. Updates are piggybacked on all messages, and pending ones
also go to three random members every 200 ms. Every 30 s a node compares a 16-byte digest with one member, and they
exchange full states if the digests differ.

::

                    no ack, direct or indirect             suspicion timed out
      ┌───────┐ ─────────────────────────────────> ┌─────────┐ ──────────────────> ┌──────┐
      │ alive │                                    │ suspect │                     │ dead │
      └───────┘ <───────────────────────────────── └─────────┘                     └──────┘
        │   ^         refuted: incarnation + 1                                         │
        │   └──────────────────────────────────────────────────────────────────────────┘
        │  leaves on purpose   ┌──────┐       came back: a higher incarnation (a new process, or a healed partition)
        └────────────────────> │ left │ ── alive again only as a new process; 24 h later both are forgotten
                               └──────┘

A slow node must not suspect others (`suspicion`), and a node that was paused extends its timeouts by the pause.
A member that is far, or behind a full link, gets more time for each of these steps.

An *outbound-only* member (address None, as behind NAT) pings three *anchors* in rotation and gets updates in their
replies. Others probe it through an anchor, and it is suspect only when all its anchors report it gone. An
*untrusted* member is outbound-only, probes no others, and is believed only about itself (`untrusted`).

A seed responds to ``Join`` with ``Welcome`` and all members, or with ``Refuse`` for another cluster, 30 s of clock skew
or a node id in use. A *blank* node (cluster "") exchanges only joins and pings with cluster members until
``SetCluster``. A restarted process overrides its predecessor, because incarnations start at the current time. Of two
live processes with one name, the newer is rejected (``Conflict``).

Tests check these invariants after every step:

- Records are totally ordered and the greater wins, so the order of arrival does not matter.
- Every suspect has one timeout, and a gossip round is scheduled exactly while updates are pending.
- A node is alive in its own view until it leaves.
- Derived tables match the member table, and every buffer has a limit in `config`.

Read `config`, `member`, `hint`, `message`, `events` and then `core`. `p2p.cluster.transport.gossip` does the I/O.

Sources: Das, Gupta, Motivala, "SWIM" (2002); Dadgar, Phillips, Currey, "Lifeguard" (2017); hashicorp/memberlist.
"""
