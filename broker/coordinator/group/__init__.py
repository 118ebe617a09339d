"""The group coordinator: members of consumer groups, their partitions and their committed offsets.

State machines without I/O make the decisions, and a service around them writes to the log and responds to clients.
"""
