# A Prometheus recording rule for autoscaling; see docs/http.md. It expects one member of a subscription per replica.
groups:
  - name: procession-autoscaling
    interval: 15s
    rules:
      # The replicas that would be 70 % busy. Unlike lag, running turns do not count the backlog of a stuck key, or of a
      # paused or throttled tenant. Hardly any run during an outage, so an open breaker keeps the current number.
      - record: procession:replicas:wanted
        expr: |
          (
            count by (messaging_consumer_group_name) (procession_consumer_live == 1)
            and on (messaging_consumer_group_name) procession_consumer_circuit_open == 1
          )
          or
          sum by (messaging_consumer_group_name) (
            avg_over_time(procession_budget_usage{procession_resource="turns"}[1m])
            / (procession_budget_limit{procession_resource="turns"} > 0)
          ) / 0.7
