"""Outbound requests to the controller and to other brokers, and their messages."""
