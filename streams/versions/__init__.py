"""What happens to stores when the program of an application changes: positions, catch-up and rebuilds."""
