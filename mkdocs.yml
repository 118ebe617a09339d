# `make docs` builds the manual into site/. A broken link or anchor, or a page outside the navigation, fails the build.
site_name: Ottla
strict: true
use_directory_urls: false # so that the site can be opened from the disk
theme:
  name: readthedocs
  highlightjs: false # it would be loaded from another site
extra_css:
  - site.css
hooks:
  - docs/hooks.py
exclude_docs: |
  hooks.py
  __pycache__/
markdown_extensions:
  - toc:
      permalink: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  internals/decisions/0*
nav:
  - index.md
  - tutorial.md
  - concepts.md
  - Write applications:
      - guides/python.md
      - guides/groups.md
      - guides/queues.md
      - guides/ordered-queues.md
      - guides/webhooks.md
      - guides/event-sourcing.md
      - guides/web-services.md
      - guides/django.md
      - guides/celery.md
      - guides/schemas.md
      - guides/transactions.md
      - guides/coming-from-kafka.md
  - Process and analyse:
      - guides/streams.md
      - guides/windows.md
      - guides/joins.md
      - guides/fleet.md
      - guides/streams-releases.md
      - guides/tables.md
  - Copy data in and out:
      - guides/connect.md
      - guides/files.md
      - guides/databases.md
      - guides/lake.md
      - guides/debezium.md
      - guides/debezium-avro.md
      - guides/mysql.md
      - guides/services.md
      - guides/custom-connectors.md
      - guides/exactly-once-sink.md
  - Deploy:
      - guides/service.md
      - guides/three-machines.md
      - guides/compose.md
      - guides/compose-recovery.md
      - guides/kubernetes.md
      - guides/kubernetes-operations.md
  - Operate:
      - guides/operations.md
      - guides/security.md
      - guides/teams.md
      - guides/setup-in-git.md
      - guides/passwords.md
      - guides/undo.md
      - guides/backups.md
      - guides/standby.md
      - guides/tiered-storage.md
      - guides/console.md
      - guides/alerts.md
      - troubleshooting.md
      - upgrading.md
  - Reference:
      - reference/cli.md
      - reference/apply.md
      - reference/configuration.md
      - reference/cluster.md
      - reference/security.md
      - reference/recovery.md
      - reference/monitoring.md
      - reference/console.md
      - reference/helm.md
      - reference/python-api.md
      - reference/sdk.md
      - reference/jobs.md
      - reference/schemas.md
      - reference/streams.md
      - reference/http.md
      - reference/kafka.md
      - reference/tables.md
      - reference/connect.md
      - reference/sources-and-sinks.md
      - reference/connectors.md
      - reference/metrics.md
      - reference/errors.md
      - reference/guarantees.md
      - reference/limits.md
      - reference/compatibility.md
      - reference/performance.md
      - reference/not-yet.md
  - Internals:
      - internals/architecture.md
      - internals/data-path.md
      - internals/glossary.md
      - internals/raft.md
      - internals/placement.md
      - internals/degraded-nodes.md
      - internals/network.md
      - internals/resources.md
      - internals/clocks.md
      - internals/recorded-metrics.md
      - internals/progress.md
      - internals/traffic.md
      - internals/sdk.md
      - internals/groups.md
      - internals/expiry.md
      - internals/jobs.md
      - internals/connect.md
      - internals/connectors.md
      - internals/recovery.md
      - internals/mirrors.md
      - internals/earlier-releases.md
      - internals/streams.md
      - internals/event-time.md
      - internals/streams-versions.md
      - internals/schemas.md
      - internals/tables.md
      - internals/http.md
      - internals/kafka.md
      - internals/measurements.md
      - internals/durability.md
      - internals/security.md
      - internals/commands.md
      - internals/console.md
      - internals/simulation.md
      - internals/benchmarks.md
      - internals/contributing.md
      - internals/releasing.md
      - internals/decisions/index.md
