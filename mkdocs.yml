# The manual as a site. See docs/development/manual.md.
site_name: Fairway
site_description: Run Compose files on a cluster of your own servers.
site_dir: dist/manual
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # readers load nothing from other sites
  icon: {logo: material/sail-boat}
  features: [navigation.tabs, navigation.footer, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: teal}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal}
extra_css: [site.css]

plugins: [meta, search]
markdown_extensions:
  - pymdownx.superfences
  - pymdownx.highlight
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub

not_in_nav: /reference/commands/
nav:
  - Start:
      - Overview: index.md
      - start/tutorial.md
      - start/examples.md
  - Concepts:
      - concepts/how-it-works.md
      - concepts/data.md
      - concepts/traffic.md
      - concepts/glossary.md
  - Guides:
      - guides/deploy.md
      - guides/https.md
      - guides/backups.md
      - guides/releases.md
      - guides/mesh.md
      - guides/environments.md
      - guides/rename.md
      - guides/ci.md
      - guides/monitoring.md
      - guides/hosts.md
      - guides/disks.md
      - guides/team.md
      - guides/undo.md
      - guides/restore.md
      - guides/databases.md
      - guides/migrate.md
      - guides/troubleshooting.md
      - reference/known-issues.md
  - Reference:
      - Command line:
          - reference/commands.md
          - reference/exit-statuses.md
          - reference/client.md
          - reference/contexts.md
          - reference/debugging.md
      - Apps:
          - reference/compose.md
          - reference/compose-command.md
          - reference/live-folders.md
          - reference/project-files.md
          - reference/project-folders.md
          - reference/images.md
          - reference/secrets.md
          - reference/permissions.md
          - reference/releases.md
          - reference/rollouts.md
          - reference/scheduling.md
          - reference/jobs.md
          - reference/stateful.md
          - reference/primary.md
          - reference/task-lifecycle.md
          - reference/probes-and-scaling.md
          - reference/hooks-and-sidecars.md
          - reference/devices.md
      - Data:
          - reference/volumes.md
          - reference/volume-operations.md
          - reference/trash.md
          - reference/storage.md
          - reference/failover.md
          - reference/postgres-ha.md
          - reference/csi.md
          - reference/full-disk.md
      - Backups:
          - reference/data-backups.md
          - reference/database-backups.md
          - reference/sqlite.md
          - reference/backup-checks.md
          - reference/backup.md
          - reference/rehearsal.md
      - HTTP:
          - reference/ingress.md
          - reference/routes.md
          - reference/certificates.md
          - reference/route-auth.md
          - reference/route-patterns.md
          - reference/backends.md
          - reference/tcp-routes.md
          - reference/requests.md
          - reference/traffic.md
          - reference/request-figures.md
          - reference/mesh.md
          - reference/route-import.md
      - Network:
          - reference/networking.md
          - reference/ports.md
          - reference/names.md
          - reference/publishing.md
          - reference/addresses.md
          - reference/load-balancing.md
          - reference/policies.md
          - reference/encryption.md
          - reference/sites.md
          - reference/regions.md
          - reference/network-checks.md
      - Monitoring:
          - reference/health.md
          - reference/web.md
          - reference/alerts.md
          - reference/webhooks.md
          - reference/logs.md
          - reference/history.md
          - reference/events.md
          - reference/metrics.md
          - reference/faults.md
          - reference/chaos.md
      - Hosts:
          - reference/install.md
          - reference/operations.md
          - reference/configuration.md
          - reference/joining.md
          - reference/maintenance.md
          - reference/upgrade.md
          - reference/upgrade-notes.md
          - reference/host-addresses.md
          - reference/repair.md
          - reference/raft.md
          - reference/large-clusters.md
          - reference/performance.md
          - reference/measurements.md
      - Access:
          - reference/access.md
          - reference/tenants.md
          - reference/oidc.md
          - reference/strict.md
          - reference/audit.md
          - reference/rotation.md
      - API:
          - reference/http-api.md
          - reference/grpc-api.md
          - reference/api-lists.md
          - reference/state.md
  - Development:
      - architecture.md
      - development/tasks.md
      - development/distribution.md
      - development/state.md
      - development/network.md
      - development/sites.md
      - development/regions.md
      - development/web.md
      - development/upgrades.md
      - development/testing.md
      - development/simulation.md
      - development/simulator.md
      - development/gateway-api.md
      - development/performance.md
      - development/volumes.md
      - development/manual.md
      - development/releases.md
