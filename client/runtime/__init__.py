"""The SDK's dealings with the program that runs it: handlers, loops, signals and threads."""
