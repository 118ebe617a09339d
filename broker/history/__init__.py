"""A week of metrics and events, which each node records in its data directory and copies to two others.

Recording needs no quorum and no topic, so it continues during an outage (docs/internals/decisions/0047-history.md).

    sampler --> series (rollup) --> frames --> store --> copies --> the stores of other nodes
    cluster_events, audit, groups --> timeline --^  '--> queries (all nodes' stores, merged)

``recorder`` runs these steps every five seconds.
"""
