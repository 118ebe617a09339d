"""A differential fuzzer: the compiled data path must do what the interpreted one does."""
