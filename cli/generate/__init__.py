"""`ottla generate`: configuration files and scripts for other programs."""
