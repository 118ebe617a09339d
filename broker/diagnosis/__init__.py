"""The one diagnosis of a cluster, which commands, the console and the alerts present.

``rules.diagnose`` is a pure function from an ``Observation`` to findings. Each other module has the rules of one
subject. broker/http/observer.py makes the observations.

A finding may name the subject whose failure is its ``cause``. If that subject has a finding of its own, the two become
one problem. For example, the death of n3 leaves 144 partitions under-replicated and the quorum without a spare voter.
The diagnosis then has the single problem that n3 does not answer, and its text states both effects.
"""
