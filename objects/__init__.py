"""The client of object stores, which tiered storage, backups and connectors share."""
