"""The contract of all connectors: after any history, the destination equals what was sent, or the connector stops.

histories.py      the events, and how a seed combines them
stories.py        plays a history: the clusters, backups and mirrors, and the starts, kills and pauses of workers
sink_stories.py   the events of sinks, and source_stories.py those of sources
sink_rules.py     what a sink's destination must have, when it may stop, and what no sink can detect
destinations.py   a row for each sink, and origins.py one for each source
workers.py        runs connectors in forked processes of worker_program.py
"""
