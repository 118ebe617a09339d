"""The DSL: streams, tables, joins and windows, which build the topology of an application."""
