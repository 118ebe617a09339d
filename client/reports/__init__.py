"""Reports that commands and the console build by reading topics."""
