"""Reads the state that earlier releases of Ottla have left in stores, changelogs and the worker registry.

The package ``releases``, in contrast, concerns the releases of an application.
"""
