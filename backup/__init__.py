"""The backup engine: copies a running cluster into a directory or an object store, and restores it.

It is a client of the cluster that also knows the formats of the metadata and of the coordinators' records.
`ottla backup` calls it, and the quorum's leader runs ``scheduled`` as a process, so that a backup takes no CPU
from its event loop.
"""
