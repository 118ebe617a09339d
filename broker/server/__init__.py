"""The life cycle of a node: creating its components, registering with the controller, and shutting down."""
