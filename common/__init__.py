"""What every package may use: errors, time, randomness, scheduling, units and portable system calls."""

from . import compiled as compiled  # installs the import hook before any module of the data path is imported
