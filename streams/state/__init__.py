"""State stores: their codecs, files, changelogs and standby replicas, and the steps that use them."""
