"""Inbound connections of the HTTP port: the listener, and the WebSocket streams of the SDK and of other nodes."""
