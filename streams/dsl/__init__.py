"""The DSL: streams, tables, joins and windows, which describe the graph of an application."""
