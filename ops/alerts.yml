# Prometheus alert rules for procession; see docs/metrics.md. The label `namespace` is optional.
# Critical means that many keys are affected. One key is at most a warning.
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
          severity: warning
        annotations:
          summary: >-
            Partition {{ $labels.messaging_destination_partition_id }} of {{ $labels.messaging_destination_name }}
            has waited for one record for {{ $value | humanizeDuration }} in {{ $labels.messaging_consumer_group_name }}
          description: "`procession admin status` names the oldest key, and `procession admin explain KEY` says why it waits."

      - alert: ProcessionPartitionBlocked
        expr: procession_partition_blocked == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Lagging keys block partition {{ $labels.messaging_destination_partition_id }} of
            {{ $labels.messaging_destination_name }} in {{ $labels.messaging_consumer_group_name }}
          description: >-
            More keys lag than can be isolated, so other keys wait. Fix the keys that `procession admin status` lists.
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
          description: >-
            Look for a stuck or hot key in `procession admin status`. If all turns are in use, raise the concurrency or
            add members.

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
          description: "`procession admin status` and the process's log have the error. Fix the cause and restart it."

      - alert: ProcessionSubscriptionMissing
        expr: |
          group by (namespace, messaging_consumer_group_name) (last_over_time(procession_consumer_live[1d]))
          unless group by (namespace, messaging_consumer_group_name) (procession_consumer_live)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No process reports {{ $labels.messaging_consumer_group_name }}
          description: >-
            Its processes have ended or cannot be scraped; their logs say why. `procession status LOG` shows its lag.
            If it was retired, silence this alert for a day.

      - alert: ProcessionCircuitOpen
        expr: procession_consumer_circuit_open == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The circuit breaker of {{ $labels.messaging_consumer_group_name }} is open on {{ $labels.instance }}
          description: >-
            A dependency of the handler is down. `procession admin status` has the error, and names any key that may
            crash the service. The consumer continues when a probe succeeds.

      - alert: ProcessionTurnsFailing
        expr: procession_consumer_turns_failing == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Every new record of {{ $labels.messaging_consumer_group_name }} fails on {{ $labels.instance }}
          description: >-
            `procession admin status` has the errors. If a deploy is the cause, run `procession admin pause --all`, fix
            it, resume, and run `procession admin redrive --error TEXT`.

      # Retries mostly measure the bad records, so the first part counts first attempts. A quarter of the successes is
      # a fifth of all. The second part is for a fixed set of keys, which make no more first attempts once they wait:
      # it measures their backlog, of which the gauge lacks the part that isolated keys have left in the log.
      - alert: ProcessionRecordsFailing
        expr: |
          sum by (namespace, messaging_consumer_group_name) (increase(procession_groups_failures[5m])) >= 10
          > sum by (namespace, messaging_consumer_group_name) (increase(procession_turns{procession_outcome="done"}[5m])) / 4
          or
          (
            sum by (namespace, messaging_consumer_group_name) (procession_groups{procession_state=~"waiting|blocked"}) >= 10
            > sum by (namespace, messaging_consumer_group_name) (procession_groups_active) / 5
            or sum by (namespace, messaging_consumer_group_name) (procession_groups_retrying) >= 10
            > sum by (namespace, messaging_consumer_group_name) (procession_groups_active) / 5
          )
          and (
            sum by (namespace, messaging_consumer_group_name) (increase(procession_retries[5m])) >= 10
            or sum by (namespace, messaging_consumer_group_name) (procession_groups{procession_state="blocked"}) >= 10
          )
          and (
            sum by (namespace, messaging_consumer_group_name) (procession_partition_unfinished)
            > sum by (namespace, messaging_consumer_group_name) (increase(messaging_client_consumed_messages[5m])) / 4
            or sum by (namespace, messaging_consumer_group_name) (procession_groups_isolated) >= 10
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Over a fifth of the records of {{ $labels.messaging_consumer_group_name }} fail, or wait behind a failed one
          description: >-
            `procession admin status` has the errors of the keys that are retrying, blocked or parked.
            `procession admin explain KEY` shows the attempts of one.

      - alert: ProcessionRecordsParked
        expr: |
          sum by (namespace, messaging_consumer_group_name) (increase(procession_records_parked[5m])) >= 10
          > sum by (namespace, messaging_consumer_group_name) (increase(messaging_client_consumed_messages[5m])) / 4
          and sum by (namespace, messaging_consumer_group_name) (procession_groups{procession_state="parked"}) >= 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Over a fifth of the records of {{ $labels.messaging_consumer_group_name }} are being parked
          description: >-
            `procession admin status` has the errors, and `procession parked list --log PARK --error TEXT` the keys with
            one of them. Fix the cause, and run `procession admin redrive --error TEXT`. Until then, the new records of
            those keys are parked too.

      # Ready keys also wait for a paused or failing tenant, which has its own alert. Raise `for` if all your turns are slow.
      - alert: ProcessionNothingFinishes
        expr: |
          (
            sum by (namespace, job, instance, messaging_consumer_group_name) (procession_groups{procession_state="running"}) >= 3
            or sum by (namespace, job, instance, messaging_consumer_group_name) (procession_groups{procession_state=~"running|ready"}) >= 3
            unless on (namespace, job, instance, messaging_consumer_group_name) procession_tenants_waiting > 0
          )
          and sum by (namespace, job, instance, messaging_consumer_group_name) (increase(procession_turns{procession_outcome="done"}[2m])) == 0
          unless on (namespace, job, instance, messaging_consumer_group_name)
          (procession_consumer_paused + procession_consumer_circuit_open > 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} finishes nothing on {{ $labels.instance }}, although keys wait: {{ $value }}"
          description: >-
            `procession admin status` shows the slowest turns, and what slows the consumer down. If handlers hang,
            `procession admin retry KEY --force` cancels one. Each is retried after five minutes.

      # The average covers a service that crashes and restarts within seconds. Other alerts report the exceptions.
      - alert: ProcessionSubscriptionNotReady
        expr: |
          max by (namespace, messaging_consumer_group_name) (avg_over_time(procession_consumer_ready[2m])) < 0.6
          and on (namespace, messaging_consumer_group_name) procession_consumer_live == 1
          unless on (namespace, messaging_consumer_group_name) max_over_time(procession_consumer_paused[2m]) == 1
          unless on (namespace, messaging_consumer_group_name) procession_consumer_commits_failing == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: No member of {{ $labels.messaging_consumer_group_name }} stays ready to process records
          description: >-
            `procession admin status` has each member's problem, such as a service that keeps crashing, or a lost
            connection to the broker.

      # One incident fires several of the warnings above, on each replica and by turns. This is its only critical alert.
      # It outlasts them by seven minutes: two for a restart of the consumers, and five until they fire again.
      # ProcessionTurnsFailing does not count if the records that are given up all have one key.
      - alert: ProcessionManyKeysAffected
        expr: |
          group by (namespace, messaging_consumer_group_name) (last_over_time(ALERTS{
            alertname=~"Procession(PartitionBlocked|CircuitOpen|RecordsFailing|RecordsParked|NothingFinishes|SubscriptionNotReady)",
            alertstate="firing"
          }[7m]))
          or
          group by (namespace, messaging_consumer_group_name) (last_over_time(ALERTS{alertname="ProcessionTurnsFailing", alertstate="firing"}[7m]))
          unless (
            sum by (namespace, messaging_consumer_group_name) (increase(procession_groups_failures[1h])) < 3
            and sum by (namespace, messaging_consumer_group_name) (
              increase(procession_records_dead_lettered[1h]) + increase(procession_records_skipped[1h])
            ) >= 3
          )
        labels:
          severity: critical
        annotations:
          summary: Many keys of {{ $labels.messaging_consumer_group_name }} fail, are parked or do not run
          description: >-
            Run `procession admin status` for the cause: it has the errors, and names any key that may crash the service.
            Keys that still have retries continue once you have fixed it. Select the parked ones by a part of their error:
            `procession admin redrive --error TEXT --dry-run` lists them, and without `--dry-run` it redrives them.
            This alert ends 7 to 12 minutes after its cause.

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
          description: >-
            Other tenants run, but its backlog holds back retention. `procession admin tenant NAME` has its error. Fix
            its endpoint, or run `procession admin resume --tenant NAME`.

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
          description: "`procession admin status` names them and their errors. Each continues when its probes succeed."

      - alert: ProcessionCommitsFailing
        expr: procession_consumer_commits_failing == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} cannot commit on {{ $labels.instance }}"
          description: >-
            `procession admin status` shows the partitions, and the process's log has the error. Check the disk, the
            broker and any output logs. After a restart, the records since the last commit run again.

      - alert: ProcessionGroupsHeld
        expr: sum by (namespace, messaging_consumer_group_name, procession_state) (procession_groups{procession_state=~"parked|blocked"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has {{ $labels.procession_state }} keys: {{ $value }}"
          description: >-
            `procession admin status` and `procession parked list --log PARK` have the errors. Fix the cause, and run
            `procession admin redrive KEY`, or `procession admin retry KEY` for a blocked key.

      - alert: ProcessionDeadLetters
        expr: sum by (namespace, messaging_consumer_group_name) (procession_partition_dead_letters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has dead letters or parked records: {{ $value }}"
          description: >-
            `procession parked list --log PARK` or `procession dead list --log LOG` has the errors. Fix the cause, and
            run `procession admin redrive` or `procession admin discard`.

      # The gauge is 0 for a moment when a partition moves to another member.
      - alert: ProcessionParkRetentionNear
        expr: max by (namespace, messaging_consumer_group_name) (max_over_time(procession_partition_park_retention_used[5m])) >= 0.5
        labels:
          severity: warning
        annotations:
          summary: A parked record of {{ $labels.messaging_consumer_group_name }} has used {{ $value | humanizePercentage }} of its retention
          description: >-
            If it is deleted, the consumer stops at the next claim or redrive. `procession parked list --log PARK` has the
            keys. Run `procession admin redrive KEY` or `procession admin discard KEY`, or raise the park log's retention
            and restart the consumers.

      # A group may be near its limit for only one scrape.
      - alert: ProcessionRetriesNearLimit
        expr: sum by (namespace, messaging_consumer_group_name) (max_over_time(procession_groups_near_retry_limit[2m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.messaging_consumer_group_name }} has keys near their retry limit: {{ $value }}"
          description: "`procession admin status` has the errors. The failure policy applies when their attempts are used up."

      # Every relay reports its whole outbox. One that cannot read it keeps its last values, which are ignored.
      - alert: ProcessionOutboxBehind
        expr: max by (namespace, procession_outbox_name) (procession_outbox_oldest_age unless procession_outbox_relay_up == 0) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Outbox {{ $labels.procession_outbox_name }} has a record that has waited for {{ $value | humanizeDuration }}
          description: "`procession admin outbox` lists its held keys. If there are none, the relay's log says why it cannot publish."

      - alert: ProcessionOutboxKeysHeld
        expr: max by (namespace, procession_outbox_name) (procession_outbox_held_keys unless procession_outbox_relay_up == 0) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Outbox {{ $labels.procession_outbox_name }} has keys whose next record the log has refused: {{ $value }}"
          description: "`procession admin outbox` has the errors. Fix the cause and retry the records, or discard them."

      - alert: ProcessionOutboxRelayDown
        expr: |
          group by (namespace, procession_outbox_name) (last_over_time(procession_outbox_relay_up[1d]))
          unless group by (namespace, procession_outbox_name) (procession_outbox_relay_up == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No relay can read outbox {{ $labels.procession_outbox_name }}
          description: >-
            Its database is down, or its relays have stopped; `procession admin outbox` or their logs have the error. If
            it was retired, silence this alert for a day.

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
