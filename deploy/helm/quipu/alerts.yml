# Alerts for Quipu. Severity `page` needs action immediately, and `ticket` within a day.
# They need recording.yml. Aggregations use `without`, so that an alert keeps the target labels by which it is routed.
groups:
  - name: quipu
    rules:
      - alert: QuipuMasterDown
        expr: up{job="quipu"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Master {{ $labels.instance }} is unreachable"
          description: "No jobs are accepted or scheduled. Check its process and its log. If it is running, check the token and CA that Prometheus uses."

      - alert: QuipuMastersAbsent
        expr: absent(up{job="quipu"})
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Prometheus has no master to scrape"
          description: "Service discovery finds no master, so no other alert can fire. On Kubernetes, check whether the masters' pods are Pending, and whether Prometheus selects the ServiceMonitor."

      - alert: QuipuStoreStopped
        expr: quipu_store_stopped == 1
        labels: {severity: page}
        annotations:
          summary: "The job log of {{ $labels.instance }} has stopped"
          description: "A commit failed, and the master accepts no writes until it is restarted. Its log names the error; see docs/RELIABILITY.md."

      - alert: QuipuDiskAlmostFull
        expr: quipu_disk_free_bytes < 2 * quipu_disk_reserved_bytes
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: "{{ $value | humanize1024 }}B are free. Below limits.disk_free_min_bytes, jobs wait for disk space; below half of it, new jobs are rejected. Delete ended jobs (quipu job forget), lower limits.retention_ms, or free disk space."

      # Workers connect only to the leader. Delayed and paused jobs are pending, but need no worker.
      - alert: QuipuNoWorkers
        expr: sum without (role, state) (quipu_nodes{role="worker", state="up"}) == 0 and quipu_jobs_pending > 0 unless (quipu:follower or quipu_workers_wanted == 0)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Jobs are waiting on {{ $labels.instance }}, but no worker is up"
          description: "Run quipu node list. A worker that is known but not up cannot reach the master's RPC address, or runs another version."

      - alert: QuipuRivalMaster
        expr: quipu_rival_masters > 0
        labels: {severity: page}
        annotations:
          summary: "The cluster of {{ $labels.instance }} has a second master with a separate store"
          description: "Each master has its own jobs and workers. Run quipu status to find the other one, and stop the one that is not wanted."

      - alert: QuipuNoLeader
        expr: quipu_leader_known == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "Quorum is lost: a majority of the masters is down or unreachable from this one, so it accepts no writes. Run quipu master status. If they are permanently lost, see quipu store recover --help."

      - alert: QuipuMasterUnwell
        expr: sum without (state) (quipu_masters{state!="well"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees an unreachable or degraded master"
          description: "Another failure may cause a loss of quorum. Run quipu master status to see which master is affected, and why."

      - alert: QuipuCopiesMissing
        expr: quipu_copies_missing > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is missing results or uploads"
          description: "The master has no disk space for them, or no master has a copy. Run quipu job retry --lost all to recompute lost results."

      - alert: QuipuLeaderChanges
        expr: changes(quipu_leader_term[15m]) > 5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees frequent leader elections"
          description: "A master is overloaded, or the network between the masters is unreliable. Raise master.election_ms to tolerate longer delays."

      - alert: QuipuWorkersLost
        expr: increase(quipu_workers_lost_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Workers of {{ $labels.instance }} keep disconnecting"
          description: "{{ $value | humanize }} connections were lost within 15 minutes without a drain. Check the workers' logs for restarts, and check the network."

      - alert: QuipuAttemptsFail
        expr: quipu:attempts:bad_ratio5m > 0.05
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts on {{ $labels.instance }} fail"
          description: "Shards are retried, so results are correct but jobs are slower. See quipu_attempts_ended_total by outcome: failed means the worker reported an error, expired that the lease timed out, and lost that the connection closed."

      - alert: QuipuQueueAlmostFull
        expr: quipu_jobs_pending > 0.8 * quipu_jobs_pending_limit
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The queue of {{ $labels.instance }} is almost full"
          description: "{{ $value | humanize }} jobs are pending. At limits.jobs_pending_max, clients are told to retry later."

      - alert: QuipuJobsStuck
        expr: increase(quipu_shards_completed_total[15m]) == 0 and on (job, instance) quipu_jobs{state="running"} > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Jobs are running on {{ $labels.instance }}, but no shard completes"
          description: "Run quipu job explain to see what a job is waiting for. Very slow formulas also trigger this alert."

      # A former leader keeps exporting the last count that it saw.
      - alert: QuipuScheduleFails
        expr: quipu_schedule_failures_in_a_row > 0 unless on (job, instance) quipu:follower
        labels: {severity: ticket}
        annotations:
          summary: "Schedule {{ $labels.schedule }} of {{ $labels.instance }} has failed"
          description: "{{ $value | humanize }} consecutive runs failed or were rejected. Run quipu schedule show {{ $labels.schedule }} for the reason, and quipu job retry to repeat the last run."

      - alert: QuipuScheduleMissed
        expr: quipu_schedule_runs_total{outcome="missed"} > ignoring (instance, pod) group_left () quipu:schedule_missed:hour_ago
        labels: {severity: ticket}
        annotations:
          summary: "Schedule {{ $labels.schedule }} of {{ $labels.instance }} missed runs"
          description: "The runs were due while no master was running or the schedule was paused, and were skipped. Submit the job manually if needed. With --missed run, the schedule catches up on missed runs."

      - alert: QuipuCommitsSlow
        expr: quipu:store_commit:p99_5m > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }} (p99)"
          description: "Submissions wait for commits. The disk of the data directory is slow or overloaded."

      - alert: QuipuHttpErrors
        expr: quipu:http:error_ratio5m > 0.01
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail with 5xx"
          description: "See quipu_http_requests_total by route. The master's log has the reason for each failure."

      - alert: QuipuGossipRejected
        expr: rate(quipu_gossip_rejected_total{reason=~"unknown_key|forged|stale"}[5m]) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} rejects gossip: {{ $labels.reason }}"
          description: "unknown_key: a node has another secret or cluster ID. stale: a clock is off by more than a minute. forged: packets are forged or corrupt."

      - alert: QuipuDispatcherRestarts
        expr: increase(quipu_dispatcher_starts_total[1h]) > 2
        labels: {severity: ticket}
        annotations:
          summary: "The dispatcher of {{ $labels.instance }} keeps restarting"
          description: "It panicked, which is a bug; the log has the panic message. Jobs continue."

      - alert: QuipuCertificateEndsSoon
        expr: quipu_certificate_left_seconds{source="file"} / 86400 < 14 or quipu_certificate_left_seconds{source="cluster"} / 86400 < 2
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanize }} days"
          description: "Replace the certificate file; it is reloaded when it changes. A certificate issued by the cluster is renewed at half of its lifetime; if that failed, the master's log has the reason."

      - alert: QuipuFileDescriptorsLow
        expr: process_open_fds{job="quipu"} > 0.8 * process_max_fds{job="quipu"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors"
          description: "{{ $value | humanize }} are open. Raise LimitNOFILE, or lower the connection limits."
