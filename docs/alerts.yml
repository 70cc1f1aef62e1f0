# Alerting rules for Prometheus. Name this file under `rule_files`.
# Only the leading scheduler has the metrics of the whole cluster, so their rules leave out its instance.
groups:
  - name: flotilla-service
    rules:
      - alert: FlotillaSchedulerHasNoLeader
        expr: 1 - flotilla_scheduler_has_leader > 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: The scheduler at {{ $labels.instance }} knows no leader.
          description: >-
            Without a leader there are no timestamps and no repairs. Start the nodes that are down. If
            most are lost for good, run `flotilla recover`.
      - alert: FlotillaSchedulerIsUnreachable
        expr: 1 - flotilla_scheduler_reachable > 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: The store at {{ $labels.instance }} reaches no scheduler.
          description: >-
            `flotilla doctor` says whether the schedulers or the network are the cause.
      - alert: FlotillaRegionHasNoLeader
        expr: max by (job) (flotilla_scheduler_regions_without_leader) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Some keys can be neither read nor written.
          description: >-
            `flotilla doctor` names the regions, and the stores that they need.
      - alert: FlotillaStoreIsSilent
        expr: max by (job) (flotilla_scheduler_stores_silent) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A store has stopped reporting.
          description: >-
            `flotilla status` names it. Start it again, or replace it.
      - alert: FlotillaSchedulerIsSilent
        expr: max by (job) (flotilla_scheduler_leads * (flotilla_scheduler_members - flotilla_scheduler_members_active)) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A scheduler has no contact to its leader.
          description: >-
            `flotilla status` names it. Start it again, or replace it.
      - alert: FlotillaRegionsLackCopies
        expr: max by (job) (flotilla_scheduler_regions_lacking_copies) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Some regions have fewer copies than they should have.
          description: >-
            A node is down, or still receives its copies. `flotilla doctor` says what a repair waits
            for.
      - alert: FlotillaNodeFindsNoCluster
        expr: flotilla_scheduler_awaits_cluster > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} is empty, and finds no cluster.
          description: >-
            Start the other nodes, or run `flotilla init` if this is a new cluster.
      - alert: FlotillaStoreCannotServe
        expr: flotilla_impairment > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The store at {{ $labels.instance }} runs, but cannot serve.
          description: >-
            `flotilla doctor` says whether its disk, a thread or the network is the cause.
  - name: flotilla-data
    rules:
      - alert: FlotillaReplicasDiffer
        expr: increase(flotilla_alarms_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: The store at {{ $labels.instance }} has found replicas that differ.
          description: >-
            Its log names them.
      - alert: FlotillaReplicaIsDamaged
        expr: flotilla_regions_damaged > 0
        labels:
          severity: critical
        annotations:
          summary: The store at {{ $labels.instance }} has replicas whose data are known to be wrong.
          description: >-
            `flotilla doctor` names them.
      - alert: FlotillaDataAreCorrupt
        expr: increase(flotilla_corrupt_keys_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: The store at {{ $labels.instance }} has read corrupt data.
          description: >-
            Its log names the key.
      - alert: FlotillaDiskIsFilling
        expr: max by (job) (flotilla_scheduler_disk_used_percent_max) > 80
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The disk of a store has less than 20 % of free space.
          description: >-
            `flotilla store ls` shows the free space. At 5 %, a store gets no more peers. Add a node,
            enlarge the disk, or delete data.
      - alert: FlotillaOldVersionsPileUp
        expr: max by (job) (flotilla_scheduler_gc_lag_seconds) > 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Garbage collection has been held back for more than a day.
          description: >-
            `flotilla gc status` names the barrier or the transaction that holds it.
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
