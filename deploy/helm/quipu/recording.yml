# Recording rules for alerts.yml and for dashboards.
groups:
  - name: quipu-recording
    interval: 15s
    rules:
      # Exists for each replicated master that does not lead. Only a leader exports quipu_workers_wanted.
      - record: quipu:follower
        expr: quipu_leader_term > 0 unless quipu_workers_wanted
      - record: quipu:rows:rate1m
        expr: rate(quipu_rows_total[1m])
      - record: quipu:slots:busy_ratio
        expr: |
          sum without (node_id) (clamp_max(quipu_node_leased / quipu_node_slots, 1) * quipu_node_slots)
            / sum without (node_id) (quipu_node_slots)
      - record: quipu:attempts:bad_ratio5m
        expr: |
          sum without (outcome) (rate(quipu_attempts_ended_total{outcome=~"failed|expired|lost"}[5m]))
            / (sum without (outcome) (rate(quipu_attempts_ended_total[5m])) > 0)
      - record: quipu:http:error_ratio5m
        expr: |
          sum without (route, method, status) (rate(quipu_http_requests_total{status=~"5.."}[5m]))
            / (sum without (route, method, status) (rate(quipu_http_requests_total[5m])) > 0)
      - record: quipu:store_commit:p99_5m
        expr: histogram_quantile(0.99, rate(quipu_store_commit_seconds_bucket[5m]))
      # Runs are missed while no master runs. The count then reappears after a gap, and at another leader or pod address,
      # so increase() sees no change. The second line is for schedules that are less than an hour old.
      - record: quipu:schedule_missed:hour_ago
        expr: |
          max without (instance, pod) (max_over_time(quipu_schedule_runs_total{outcome="missed"}[1d] offset 1h))
            or min without (instance, pod) (min_over_time(quipu_schedule_runs_total{outcome="missed"}[1h]))
