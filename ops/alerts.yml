# Prometheus alert rules for procession; see docs/metrics.md. The label `namespace` is optional.
groups:
  - name: procession
    rules:
      # The stall time leaves out the records of the tenants that ProcessionTenantWaiting reports.
      - alert: ProcessionPartitionStuck
        expr: |
          (procession_partition_stall_time > 60 unless procession_partition_paused == 1)
          unless on (job, instance, messaging_consumer_group_name, procession_member)
          (procession_consumer_paused + procession_consumer_circuit_open > 0)
        labels:
          severity: critical
        annotations:
          summary: >-
            Partition {{ $labels.messaging_destination_partition_id }} of {{ $labels.messaging_destination_name }}
            has waited for one record for {{ $value | humanizeDuration }} in {{ $labels.messaging_consumer_group_name }}
          description: Find the oldest key on the admin page or in the status. Explain it to see why it waits.

      - alert: ProcessionPartitionBlocked
        expr: procession_partition_blocked == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Lagging keys block partition {{ $labels.messaging_destination_partition_id }} of
            {{ $labels.messaging_destination_name }} in {{ $labels.messaging_consumer_group_name }}
          description: >-
            More keys lag than can be isolated, so other keys wait. Fix the lagging keys, which the admin page lists.
            On Kafka, set `progress_overflow` first: without it, only about 140 keys or 30 tenants per partition can be
            isolated, whatever the budget. Otherwise raise `budget`, set `tenant` if the keys belong to a few
            customers, or set `park_when_full` if they are failing. See "Hot and stuck keys" in docs/limits.md.

      # Under `delay_by`, this age and the stall time count from the time at which a record is due.
      - alert: ProcessionPartitionBehind
        expr: procession_partition_oldest_age > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.messaging_consumer_group_name }} is {{ $value | humanizeDuration }} behind in partition
            {{ $labels.messaging_destination_partition_id }} of {{ $labels.messaging_destination_name }}
          description: Look for a hot key. If all turns are in use, raise the concurrency or add members.

      # A consumer whose future is not polled cannot publish that, so its last update is checked too.
      - alert: ProcessionConsumerDown
        expr: |
          max by (job, instance, messaging_consumer_group_name) (
            procession_consumer_live * (timestamp(procession_consumer_last_update) - procession_consumer_last_update < bool 60)
          ) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has stopped on {{ $labels.instance }}"
          description: The health check and the process's log have the error. Fix the cause and restart it.

      - alert: ProcessionSubscriptionMissing
        expr: |
          group by (namespace, messaging_consumer_group_name) (last_over_time(procession_consumer_live[1d]))
          unless group by (namespace, messaging_consumer_group_name) (procession_consumer_live)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No process reports {{ $labels.messaging_consumer_group_name }}
          description: Its processes have ended or cannot be scraped. If it was retired, silence this alert for a day.

      - alert: ProcessionCircuitOpen
        expr: procession_consumer_circuit_open == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The circuit breaker of {{ $labels.messaging_consumer_group_name }} is open on {{ $labels.instance }}
          description: A dependency of the handler is down. The consumer continues when a probe succeeds.

      - alert: ProcessionTurnsFailing
        expr: procession_consumer_turns_failing == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Every new record of {{ $labels.messaging_consumer_group_name }} fails on {{ $labels.instance }}
          description: The process's log has the errors. If a deploy is the cause, pause the subscription, fix it, and redrive.

      # A tenant that is postponed again and again runs for a moment in between.
      - alert: ProcessionTenantWaiting
        expr: |
          max by (namespace, messaging_consumer_group_name, procession_tenant, procession_state) (
            max_over_time(procession_tenants_waiting[1m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tenant {{ $labels.procession_tenant }} of {{ $labels.messaging_consumer_group_name }} waits: {{ $labels.procession_state }}"
          description: Other tenants run, but its backlog holds back retention. The admin page has its error. Resume it, or fix its endpoint.

      # For when no tenant is named for long enough, as with members of an earlier release.
      - alert: ProcessionTenantCircuitOpen
        expr: |
          sum by (namespace, messaging_consumer_group_name) (procession_tenants{procession_state="circuit_open"}) > 0
          unless on (namespace, messaging_consumer_group_name) ALERTS{alertname="ProcessionTenantWaiting", alertstate="firing", procession_state="circuit_open"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has tenants whose circuit breaker is open: {{ $value }}"
          description: The admin page and the status name them and their errors. Each continues when its probes succeed.

      - alert: ProcessionCommitsFailing
        expr: procession_consumer_commits_failing == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} cannot commit on {{ $labels.instance }}"
          description: Check the disk, the broker and any output logs. After a restart, the records since the last commit run again.

      - alert: ProcessionGroupsHeld
        expr: sum by (namespace, messaging_consumer_group_name, procession_state) (procession_groups{procession_state=~"parked|blocked"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has {{ $labels.procession_state }} keys: {{ $value }}"
          description: Fix the cause, then redrive or release them.

      - alert: ProcessionDeadLetters
        expr: sum by (namespace, messaging_consumer_group_name) (procession_partition_dead_letters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has dead letters or parked records: {{ $value }}"
          description: Fix the cause, then redrive or discard them.

      # A group may be near its limit for only one scrape.
      - alert: ProcessionRetriesNearLimit
        expr: sum by (namespace, messaging_consumer_group_name) (max_over_time(procession_groups_near_retry_limit[2m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has keys near their retry limit: {{ $value }}"
          description: The failure policy applies when their attempts are used up. The process's log has the errors.

      # Every relay reports its whole outbox. One that cannot read it keeps its last values, which are ignored.
      - alert: ProcessionOutboxBehind
        expr: max by (namespace, procession_outbox_name) (procession_outbox_oldest_age unless procession_outbox_relay_up == 0) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Outbox {{ $labels.procession_outbox_name }} has a record that has waited for {{ $value | humanizeDuration }}
          description: Resolve its held keys on the admin page. If there are none, the relay's log says why it cannot publish.

      - alert: ProcessionOutboxKeysHeld
        expr: max by (namespace, procession_outbox_name) (procession_outbox_held_keys unless procession_outbox_relay_up == 0) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Outbox {{ $labels.procession_outbox_name }} has keys whose next record the log has refused: {{ $value }}"
          description: The admin page has the errors. Fix the cause and retry the records, or discard them.

      - alert: ProcessionOutboxRelayDown
        expr: |
          group by (namespace, procession_outbox_name) (last_over_time(procession_outbox_relay_up[1d]))
          unless group by (namespace, procession_outbox_name) (procession_outbox_relay_up == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No relay can read outbox {{ $labels.procession_outbox_name }}
          description: Its database is down, or its relays have stopped. If it was retired, silence this alert for a day.

      - alert: ProcessionTimersOverdue
        expr: max by (namespace, procession_outbox_name) (procession_timers_overdue_by unless procession_outbox_relay_up == 0) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Outbox {{ $labels.procession_outbox_name }} has a timer that is {{ $value | humanizeDuration }} overdue
          description: "`procession admin timers` lists it. If it has fired, its consumer is behind or has skipped it; if not, see the relay."

      - alert: ProcessionVersionsWaiting
        expr: max by (namespace, procession_versions_name) (procession_versions_oldest_age) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A record of {{ $labels.procession_versions_name }} has been buffered for {{ $value | humanizeDuration }}
          description: The admin page names the key and the version that it waits for. Send that again, or call `Versions::skip_to`.

      - alert: ProcessionVersionsFailed
        expr: max by (namespace, procession_versions_name) (procession_versions_failed_keys) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.procession_versions_name }} has keys whose buffered record has failed: {{ $value }}"
          description: The admin page has the errors. Fix the cause, then call `Versions::resume`.
