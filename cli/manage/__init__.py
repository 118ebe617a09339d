"""`ottla topic`, `partition`, `rebalance`, `group`, `queue`, `txn`, `config`, `node`, `quorum` and `log`."""
