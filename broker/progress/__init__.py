"""The progress of readers: what each group or queue has yet to read, since when, and what it may lose."""
