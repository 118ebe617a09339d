"""Interactive queries of a running application's stores, in process and over HTTP. They see only committed state."""
