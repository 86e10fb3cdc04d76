# The documentation site: `make site` builds it into build/site. Titles are those of the pages.
site_name: OpenMessaging for Python
site_description: The OpenMessaging standard for Python, with durable queues and background jobs, embedded, by a server of its own, or over Kafka, RocketMQ, Pulsar, RabbitMQ, NATS, Redis, PostgreSQL, MQTT and AMQP
docs_dir: build/pages # docs/ and what it links to, brought together by scripts/build_site.py
site_dir: build/site
use_directory_urls: false # pages also open from the file system; search needs a web server
extra_css: [site.css] # written by scripts/build_site.py

nav:
  - Start:
      - Overview: index.md
      - how-to/install.md
      - tutorial/first-queue.md
      - explanation/concepts.md
      - explanation/comparison.md
      - Build an order system:
          - tutorial/orders/01-a-typed-queue.md
          - tutorial/orders/02-order-and-time.md
          - tutorial/orders/03-tables-and-requests.md
          - tutorial/orders/04-the-whole-system.md
  - The standard:
      - explanation/standard.md
      - reference/conformance.md
      - reference/storage.md
      - Replicated log (DLedger): how-to/replicated-log.md
      - Chaos tests (OpenChaos): how-to/chaos.md
      - Write a client: how-to/write-a-client.md
  - Jobs and apps:
      - how-to/background-jobs.md
      - Write tasks:
          - how-to/task-options.md
          - how-to/task-arguments.md
          - how-to/job-results.md
          - how-to/enqueue-many.md
          - how-to/steps.md
          - how-to/organise-tasks.md
          - how-to/job-context.md
      - Choose when jobs run:
          - how-to/delay-jobs.md
          - how-to/periodic-jobs.md
          - how-to/job-priorities.md
          - how-to/unique-jobs.md
          - how-to/debounce-jobs.md
          - how-to/limit-jobs.md
      - Handle failures:
          - how-to/retry-jobs.md
          - how-to/interrupted-jobs.md
          - how-to/job-timeouts.md
          - how-to/cancel-jobs.md
          - how-to/long-jobs.md
      - Test and debug:
          - how-to/test-your-application.md
          - how-to/debug-jobs.md
          - how-to/list-jobs.md
      - Workers:
          - how-to/run-an-application.md
          - how-to/worker-concurrency.md
          - how-to/deploy-workers.md
          - how-to/worker-health.md
      - Web frameworks:
          - how-to/django.md
          - how-to/django-database.md
          - how-to/django-tasks.md
          - how-to/fastapi.md
          - how-to/flask.md
      - Databases and brokers:
          - how-to/send-on-commit.md
          - how-to/jobs-in-sql.md
          - how-to/jobs-on-other-systems.md
          - how-to/state-url.md
      - how-to/write-an-application.md
      - Migrate:
          - how-to/come-from-celery.md
          - how-to/come-from-rq.md
          - how-to/come-from-faststream.md
  - Messaging:
      - how-to/send-messages.md
      - how-to/consumers.md
      - explanation/delivery.md
      - how-to/consume-in-parallel.md
      - how-to/prioritise-messages.md
      - how-to/dead-letters.md
      - how-to/pause-and-limit.md
      - how-to/delay-and-schedule.md
      - how-to/exactly-once.md
      - how-to/filter-messages.md
      - how-to/route-messages.md
      - how-to/request-and-reply.md
      - how-to/replay.md
      - how-to/table.md
      - how-to/namespaces.md
      - how-to/intercept-messages.md
  - Server:
      - Run a server: how-to/serve.md
      - Share a directory: how-to/share-a-directory.md
      - Operate:
          - Deploy: how-to/operate.md
          - Users and TLS: how-to/secure.md
          - Limit backlogs: how-to/limit-backlogs.md
          - Monitoring: how-to/observe.md
          - Where messages went: how-to/count-messages.md
          - Dashboard: how-to/dashboard.md
          - Disk space: explanation/storage-in-short.md
          - Back up and restore: how-to/back-up-and-restore.md
          - Inspect and repair: how-to/inspect-a-store.md
          - Offsets after a restore: explanation/stale-offsets.md
          - Signed proofs: how-to/prove-messages.md
          - Upgrade:
              - How to upgrade: how-to/upgrade.md
              - To 0.6.0: how-to/upgrade-to-0.6.md
              - To 0.5.0: how-to/upgrade-to-0.5.md
              - To 0.4.0: how-to/upgrade-to-0.4.md
              - To 0.3.0: how-to/upgrade-to-0.3.md
              - To 0.2.0: how-to/upgrade-to-0.2.md
          - Troubleshooting: how-to/troubleshoot.md
      - Cluster:
          - Run a cluster: how-to/cluster.md
          - Deploy: how-to/deploy-a-cluster.md
          - Monitor: how-to/monitor-a-cluster.md
          - Replace and recover: how-to/repair-a-cluster.md
      - Clients:
          - Kafka for tests, without Java: how-to/kafka-clients.md
          - HTTP: how-to/http.md
          - how-to/http-streams.md
          - how-to/webhooks.md
          - how-to/cloudevents.md
          - Firewalls and proxies: how-to/firewall.md
          - Java: how-to/java.md
          - TypeScript: how-to/typescript.md
          - Go: how-to/go.md
          - C++: how-to/cpp.md
  - Other brokers:
      - Change the URL: how-to/change-the-url.md
      - Managed services: how-to/managed-services.md
      - Which system can do what: reference/systems.md
      - Brokers:
          - how-to/kafka.md
          - how-to/rocketmq.md
          - how-to/pulsar.md
          - how-to/rabbitmq.md
          - how-to/nats.md
          - how-to/redis.md
          - how-to/postgresql.md
          - how-to/sqs.md
          - how-to/mqtt.md
          - how-to/amqp.md
      - how-to/emulate.md
      - Emulate transactions: how-to/emulate-transactions.md
      - how-to/mirror.md
      - how-to/real-servers.md
  - Data:
      - SQL and windows:
          - how-to/sql.md
          - how-to/sql-files.md
          - how-to/data-frames.md
          - tutorial/flights.md
          - how-to/windows.md
          - how-to/spark.md
      - Pipelines:
          - how-to/connect.md
          - how-to/transform-records.md
          - how-to/connect-errors.md
          - how-to/connect-files.md
          - how-to/file-formats.md
          - how-to/connect-databases.md
          - how-to/connect-http.md
          - how-to/connect-dlt.md
          - how-to/connect-workers.md
          - how-to/write-a-connector.md
          - how-to/come-from-kafka-connect.md
      - Change data capture:
          - how-to/capture-changes.md
          - how-to/connect-postgres.md
          - how-to/connect-mysql.md
          - how-to/database-to-report.md
          - how-to/query-captured-tables.md
          - how-to/filter-changes.md
          - how-to/migrate-captured-tables.md
          - how-to/verify-a-copy.md
      - Schemas:
          - how-to/schemas.md
          - how-to/schema-registry.md
  - Reference:
      - Python API:
          - reference/python/index.md
          - Jobs and apps:
              - reference/python/applications.md
              - reference/python/tasks.md
              - reference/python/jobs.md
              - reference/python/schedules.md
              - reference/python/listeners.md
              - reference/python/sending.md
              - reference/python/testing.md
          - Messaging:
              - reference/python/connections.md
              - reference/python/messages.md
              - reference/python/producers.md
              - reference/python/transactions.md
              - reference/python/consumers.md
              - reference/python/tables.md
              - reference/python/administration.md
              - reference/python/descriptions.md
              - reference/python/requests.md
              - reference/python/routing.md
              - reference/python/interceptors.md
          - Without asyncio:
              - reference/python/blocking.md
              - reference/python/blocking-producers.md
              - reference/python/blocking-consumers.md
              - reference/python/blocking-administration.md
          - Data:
              - reference/python/connectors.md
              - reference/python/pipelines.md
              - reference/python/omci.md
              - reference/python/schemas.md
              - reference/python/streaming.md
          - reference/python/ledger.md
          - reference/python/benchmark.md
          - reference/python/errors.md
      - Command line:
          - reference/cli.md
          - reference/cli/jobs.md
          - reference/cli/messages.md
          - reference/cli/routes.md
          - reference/cli/data.md
          - reference/cli/server.md
          - reference/cli/tools.md
      - reference/configuration.md
      - reference/errors.md
      - reference/limits.md
      - reference/headers.md
      - reference/filters.md
      - reference/routing.md
      - HTTP API:
          - reference/http.md
          - reference/http/queues.md
          - reference/http/messages.md
          - reference/http/jobs.md
          - reference/http/schedules.md
          - reference/http/routes.md
          - reference/http/transactions.md
          - reference/http/connect.md
          - reference/http/confluent.md
          - reference/http/openschema.md
          - reference/http/server.md
      - reference/kafka-protocol.md
      - Connectors:
          - reference/connectors.md
          - reference/connectors/sources.md
          - reference/connectors/transforms.md
          - reference/connectors/sinks.md
          - reference/connectors/converters.md
      - reference/connect-rest.md
      - reference/database-types.md
      - reference/collations.md
      - reference/schema-compatibility.md
      - reference/broker-limits.md
      - Benchmarks:
          - how-to/benchmark.md
          - reference/benchmark.md
          - measurements/results.md
      - CHANGELOG.md
  - Internals:
      - architecture.md
      - CONTRIBUTING.md
      - SECURITY.md
      - how-to/write-a-driver.md
      - measurements/README.md
      - Design:
          - design/index.md
          - The broker:
              - design/engine.md
              - design/accounting.md
              - design/transactions.md
              - design/routing.md
              - design/storage.md
              - design/runner.md
              - design/disk-space.md
          - Clusters:
              - design/replication.md
              - design/raft.md
              - design/failover.md
              - design/clock.md
          - The server:
              - design/protocol.md
              - design/kafka-protocol.md
              - design/http.md
              - design/operations.md
              - design/security.md
              - design/threat-model.md
          - Clients and apps:
              - design/runtime.md
              - design/app.md
              - design/jobs.md
              - design/workflows.md
          - Other brokers:
              - design/drivers.md
              - design/driver-notes.md
              - design/emulation.md
          - Data:
              - design/connectors.md
              - design/manifests.md
              - design/schemas.md
              - design/streaming.md
          - The project:
              - design/dependencies.md
              - design/supervision.md
              - design/testing.md
              - design/benchmark.md
      - Formats:
          - spec/README.md
          - spec/batch.md
          - spec/protocol.md
          - spec/client.md
          - spec/tasks.md
          - spec/job-table.md
          - spec/job-limits.md
          - spec/stored-formats.md
          - spec/replication.md
          - spec/proofs.md
          - spec/http-binding.md
          - spec/conformance.md
          - spec/mappings/README.md
          - spec/mappings/cloudevents.md
          - spec/mappings/kafka.md
          - spec/mappings/rocketmq.md
          - spec/mappings/pulsar.md
          - spec/mappings/rabbitmq.md
          - spec/mappings/nats.md
          - spec/mappings/redis.md
          - spec/mappings/postgresql.md
          - spec/mappings/sqs.md
          - spec/mappings/mqtt.md
          - spec/mappings/amqp.md

theme:
  name: material
  font: false # nothing is loaded from elsewhere
  features:
    - navigation.tabs
    - navigation.indexes
    - navigation.footer
    - navigation.top
    - toc.follow
    - content.code.copy
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/moon, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/sun, name: Light }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            docstring_section_style: list # tables do not fit on a phone
            extensions: [scripts/site_options.py] # shows the fields of `**options: Unpack[…]` as parameters
            filters: ["!^_", "!^(attach|detach|get_driver|is_own|group_name)$"]
            heading_level: 2
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_overloads: false
            show_root_heading: true
            show_root_full_path: false
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

markdown_extensions:
  - attr_list
  - md_in_html
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
  - pymdownx.highlight
  - pymdownx.inlinehilite
  - pymdownx.superfences
