"""The formats with which sources describe captured tables and their rows."""
