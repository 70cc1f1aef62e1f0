# Alerting rules for Prometheus. Name this file under `rule_files`.
# Only the leading scheduler has these metrics, so the rules leave out its instance.
groups:
  - name: flotilla-machines
    # With fewer than three machines or zones, one of them is always needed.
    rules:
      - alert: FlotillaMachineMayNotFail
        expr: max by (job) (flotilla_scheduler_machines_needed * (flotilla_scheduler_machines >= bool 3)) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The failure of one more machine would stop a region or the schedulers.
          description: >-
            `flotilla node ls` names the machines that may not fail. Start or replace those that are
            down, and stop no other until this alert ends.
      - alert: FlotillaZoneMayNotFail
        expr: max by (job) (flotilla_scheduler_domains_needed * (flotilla_scheduler_domains >= bool 3)) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The failure of one zone would stop a region or the schedulers.
          description: >-
            The status page names the zones that may not fail, and why. Start or replace the machines
            that are down, or add one to a zone that has too few.
  - name: flotilla-backups
    rules:
      - alert: FlotillaBackupIsOld
        expr: max by (job) (flotilla_scheduler_backup_age_seconds) > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The last restorable moment of a continuous backup is {{ $value | humanizeDuration }} old.
          description: >-
            `flotilla status` names the backup. Start `flotilla backup follow` again, or run
            `flotilla backup end ID` if the backup is no longer wanted.
      - alert: FlotillaBreakStaysOpen
        expr: max by (job) (flotilla_scheduler_history_breaks_open) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A restore, an import or a recovery has been unfinished for an hour.
          description: Watches, backups and gateways of its keys cannot go on. `flotilla status` says what ends it.
  - name: flotilla-gateways
    rules:
      - alert: FlotillaGatewayIsSilent
        expr: max by (job) (flotilla_scheduler_gateways_silent) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A gateway of etcd's API has stopped reporting, and was not shut down.
          description: >-
            `flotilla status` names it. Start it again. The schedulers forget it after an hour,
            which also ends this alert.
      - alert: FlotillaNoGatewayIsLeft
        expr: max by (job) (flotilla_scheduler_gateways_silent * (flotilla_scheduler_gateways_running == bool 0)) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: All gateways are silent, so etcd's API is not served.
          description: Start a gateway. The alert also ends when the schedulers forget the silent ones after an hour.
