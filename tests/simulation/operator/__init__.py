"""A simulated operator works on a loaded cluster: what people do to a cluster, beside what happens to it.

workload.py     writes records, and checks what consumers read
signals.py      the commands that an operator types, and the signals that the guides say to wait for
procedures.py   the procedures of docs/guides/operations.md, docs/troubleshooting.md and docs/upgrading.md
mistakes.py     ordinary mistakes, and their remedies
run.py          one seed: a cluster, some scenes, and the checks at the end

store_mistakes.py has a run of its own, with the mistakes that endanger a remote store.
"""
