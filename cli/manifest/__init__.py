"""`ottla apply` and `ottla export`. A manifest is a TOML file that declares topics, queues, schemas and access.

Each kind of resource has three functions. ``read`` checks its tables without a cluster, ``plan`` compares them with the
cluster and validates each change, and ``export`` returns the tables that ``read`` accepts.

Nothing changes until the whole plan is valid. No state is kept between runs, so a run after a failure plans the rest.
"""
