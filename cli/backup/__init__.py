"""`ottla backup`: the commands of the backup engine."""
