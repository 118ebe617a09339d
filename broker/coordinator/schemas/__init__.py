"""The schema registry: subjects with their versions, kept in the internal topic `__schemas`.

table.py has the state, records.py its encoding, and changes.py handles requests, all without I/O. coordinator.py runs
them on the node that leads the topic's partition.
"""
