"""The schema registry: subjects with their versions, kept in the internal topic `__schemas`.

table.py is the state that records.py stores, and changes.py handles requests. None does I/O. coordinator.py runs them
on the node that leads the topic's partition.
"""
