# promtool test rules: each alert fires when it should, and not before.
rule_files: [alerts.yml, recording.yml]
evaluation_interval: 30s

tests:
  - name: a master that does not answer
    interval: 15s
    input_series:
      - {series: 'up{job="quipu", instance="m"}', values: "1x3 0x20"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: QuipuMasterDown, exp_alerts: []}
      - eval_time: 3m
        alertname: QuipuMasterDown
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: m}
            exp_annotations:
              summary: "Master m is unreachable"
              description: "No jobs are accepted or scheduled. Check its process and its log. If it is running, check the token and CA that Prometheus uses."

  - name: all targets vanish
    interval: 1m
    input_series:
      - {series: 'up{job="quipu", instance="m"}', values: "1x5 stale"}
    alert_rule_test:
      - {eval_time: 10m, alertname: QuipuMastersAbsent, exp_alerts: []}
      - eval_time: 12m
        alertname: QuipuMastersAbsent
        exp_alerts:
          - exp_labels: {severity: page, job: quipu}
            exp_annotations:
              summary: "Prometheus has no master to scrape"
              description: "Service discovery finds no master, so no other alert can fire. On Kubernetes, check whether the masters' pods are Pending, and whether Prometheus selects the ServiceMonitor."

  - name: a job log that has failed
    interval: 15s
    input_series:
      - {series: 'quipu_store_stopped{job="quipu", instance="m"}', values: "0x3 1x3"}
    alert_rule_test:
      - {eval_time: 30s, alertname: QuipuStoreStopped, exp_alerts: []}
      - eval_time: 75s
        alertname: QuipuStoreStopped
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: m}
            exp_annotations:
              summary: "The job log of m has stopped"
              description: "A commit failed, and the master accepts no writes until it is restarted. Its log names the error; see docs/RELIABILITY.md."

  - name: a disk that fills
    interval: 1m
    input_series:
      - {series: 'quipu_disk_free_bytes{job="quipu", instance="m"}', values: "1073741824-67108864x20"}
      - {series: 'quipu_disk_reserved_bytes{job="quipu", instance="m"}', values: "268435456x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: QuipuDiskAlmostFull, exp_alerts: []}
      - eval_time: 15m
        alertname: QuipuDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: m}
            exp_annotations:
              summary: "The disk of m is almost full"
              description: "64MiB are free. Below limits.disk_free_min_bytes, jobs wait for disk space; below half of it, new jobs are rejected. Delete ended jobs (quipu job forget), lower limits.retention_ms, or free disk space."

  - name: no workers at a busy leader, an idle leader and a follower
    interval: 15s
    input_series:
      - {series: 'quipu_nodes{job="quipu", instance="busy", role="worker", state="up"}', values: "2x4 0x20"}
      - {series: 'quipu_jobs_pending{job="quipu", instance="busy"}', values: "3x24"}
      - {series: 'quipu_nodes{job="quipu", instance="idle", role="worker", state="up"}', values: "0x24"}
      - {series: 'quipu_jobs_pending{job="quipu", instance="idle"}', values: "0x24"}
      - {series: 'quipu_workers_wanted{job="quipu", instance="busy"}', values: "1x24"}
      - {series: 'quipu_workers_wanted{job="quipu", instance="idle"}', values: "0x24"}
      - {series: 'quipu_nodes{job="quipu", instance="follower", role="worker", state="up"}', values: "0x24"}
      - {series: 'quipu_jobs_pending{job="quipu", instance="follower"}', values: "3x24"}
      - {series: 'quipu_leader_term{job="quipu", instance="follower"}', values: "1x24"}
      - {series: 'quipu_leader_term{job="quipu", instance="busy"}', values: "1x24"}
    alert_rule_test:
      - {eval_time: 2m, alertname: QuipuNoWorkers, exp_alerts: []}
      - eval_time: 4m
        alertname: QuipuNoWorkers
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: busy}
            exp_annotations:
              summary: "Jobs are waiting on busy, but no worker is up"
              description: "Run quipu node list. A worker that is known but not up cannot reach the master's RPC address, or runs another version."

  - name: two masters with a store each
    interval: 1m
    input_series:
      - {series: 'quipu_rival_masters{job="quipu", instance="m"}', values: "0x5 1x5"}
      - {series: 'quipu_rival_masters{job="quipu", instance="alone"}', values: "0x10"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuRivalMaster
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: m}
            exp_annotations:
              summary: "The cluster of m has a second master with a separate store"
              description: "Each master has its own jobs and workers. Run quipu status to find the other one, and stop the one that is not wanted."

  - name: most masters are away
    interval: 1m
    input_series:
      - {series: 'quipu_leader_known{job="quipu", instance="m"}', values: "1x5 0x5"}
      - {series: 'quipu_leader_known{job="quipu", instance="alone"}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuipuNoLeader, exp_alerts: []}
      - eval_time: 8m
        alertname: QuipuNoLeader
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: m}
            exp_annotations:
              summary: "m has no leader"
              description: "Quorum is lost: a majority of the masters is down or unreachable from this one, so it accepts no writes. Run quipu master status. If they are permanently lost, see quipu store recover --help."

  - name: one of several masters needs help
    interval: 1m
    input_series:
      - {series: 'quipu_masters{job="quipu", instance="m", state="away"}', values: "0x5 1x25"}
      - {series: 'quipu_copies_missing{job="quipu", instance="m"}', values: "0x5 3x25"}
      - {series: 'quipu_leader_term{job="quipu", instance="m"}', values: "1x5 2+1x25"}
    alert_rule_test:
      - {eval_time: 8m, alertname: QuipuMasterUnwell, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuMasterUnwell
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m sees an unreachable or degraded master"
              description: "Another failure may cause a loss of quorum. Run quipu master status to see which master is affected, and why."
      - {eval_time: 8m, alertname: QuipuCopiesMissing, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuCopiesMissing
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m is missing results or uploads"
              description: "The master has no disk space for them, or no master has a copy. Run quipu job retry --lost all to recompute lost results."
      - {eval_time: 8m, alertname: QuipuLeaderChanges, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuLeaderChanges
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m sees frequent leader elections"
              description: "A master is overloaded, or the network between the masters is unreliable. Raise master.election_ms to tolerate longer delays."

  - name: workers that come and go
    interval: 1m
    input_series:
      - {series: 'quipu_workers_lost_total{job="quipu", instance="m"}', values: "0x10 1+1x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: QuipuWorkersLost, exp_alerts: []}
      - eval_time: 20m
        alertname: QuipuWorkersLost
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "Workers of m keep disconnecting"
              description: "10 connections were lost within 15 minutes without a drain. Check the workers' logs for restarts, and check the network."

  - name: attempts that fail, by ratio
    interval: 1m
    input_series:
      - {series: 'quipu_attempts_ended_total{job="quipu", instance="m", outcome="completed"}', values: "0+90x30"}
      - {series: 'quipu_attempts_ended_total{job="quipu", instance="m", outcome="failed"}', values: "0x10 0+10x20"}
      - {series: 'quipu_attempts_ended_total{job="quipu", instance="m", outcome="superseded"}', values: "0+0x30"}
    promql_expr_test:
      - expr: quipu:attempts:bad_ratio5m
        eval_time: 25m
        exp_samples: [{labels: 'quipu:attempts:bad_ratio5m{job="quipu", instance="m"}', value: 0.1}]
    alert_rule_test:
      - {eval_time: 10m, alertname: QuipuAttemptsFail, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuAttemptsFail
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "10% of the attempts on m fail"
              description: "Shards are retried, so results are correct but jobs are slower. See quipu_attempts_ended_total by outcome: failed means the worker reported an error, expired that the lease timed out, and lost that the connection closed."

  - name: a queue that fills
    interval: 1m
    input_series:
      - {series: 'quipu_jobs_pending{job="quipu", instance="m"}', values: "0+100x20"}
      - {series: 'quipu_jobs_pending_limit{job="quipu", instance="m"}', values: "1000x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: QuipuQueueAlmostFull, exp_alerts: []}
      - eval_time: 15m
        alertname: QuipuQueueAlmostFull
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "The queue of m is almost full"
              description: "1.5k jobs are pending. At limits.jobs_pending_max, clients are told to retry later."

  - name: jobs that do not move, and jobs that do
    interval: 1m
    input_series:
      - {series: 'quipu_jobs{job="quipu", instance="stuck", namespace="default", state="running"}', values: "1x60"}
      - {series: 'quipu_shards_completed_total{job="quipu", instance="stuck"}', values: "7x60"}
      - {series: 'quipu_jobs{job="quipu", instance="fine", namespace="default", state="running"}', values: "1x60"}
      - {series: 'quipu_shards_completed_total{job="quipu", instance="fine"}', values: "0+1x60"}
    alert_rule_test:
      - eval_time: 45m
        alertname: QuipuJobsStuck
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: stuck}
            exp_annotations:
              summary: "Jobs are running on stuck, but no shard completes"
              description: "Run quipu job explain to see what a job is waiting for. Very slow formulas also trigger this alert."

  - name: a schedule that fails until it succeeds, and one whose master was away
    interval: 1m
    input_series:
      - {series: 'quipu_schedule_failures_in_a_row{job="quipu", instance="m", namespace="default", schedule="3"}', values: "0x9 2x9 0x20"}
      - {series: 'quipu_schedule_failures_in_a_row{job="quipu", instance="former", namespace="default", schedule="3"}', values: "1x40"}
      - {series: 'quipu_leader_term{job="quipu", instance="former"}', values: "2x40"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="m", namespace="default", schedule="3", outcome="missed"}', values: "0x40"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="m", namespace="default", schedule="4", outcome="missed"}', values: "5x20 6x20"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="m", namespace="default", schedule="4", outcome="overlapped"}', values: "0+1x40"}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuipuScheduleFails, exp_alerts: []}
      - eval_time: 15m
        alertname: QuipuScheduleFails
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m, namespace: default, schedule: "3"}
            exp_annotations:
              summary: "Schedule 3 of m has failed"
              description: "2 consecutive runs failed or were rejected. Run quipu schedule show 3 for the reason, and quipu job retry to repeat the last run."
      - {eval_time: 25m, alertname: QuipuScheduleFails, exp_alerts: []}
      - {eval_time: 15m, alertname: QuipuScheduleMissed, exp_alerts: []}
      - eval_time: 30m
        alertname: QuipuScheduleMissed
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m, namespace: default, schedule: "4", outcome: missed}
            exp_annotations:
              summary: "Schedule 4 of m missed runs"
              description: "The runs were due while no master was running or the schedule was paused, and were skipped. Submit the job manually if needed. With --missed run, the schedule catches up on missed runs."

  - name: runs missed in an outage of two hours, after which another master leads
    interval: 1m
    input_series:
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="old", schedule="4", outcome="missed"}', values: "5x9 stale"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="new", schedule="4", outcome="missed"}', values: "_x130 7x70"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="old", schedule="5", outcome="missed"}', values: "5x9 stale"}
      - {series: 'quipu_schedule_runs_total{job="quipu", instance="new", schedule="5", outcome="missed"}', values: "_x130 5x70"}
    alert_rule_test:
      - eval_time: 135m
        alertname: QuipuScheduleMissed
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: new, schedule: "4", outcome: missed}
            exp_annotations:
              summary: "Schedule 4 of new missed runs"
              description: "The runs were due while no master was running or the schedule was paused, and were skipped. Submit the job manually if needed. With --missed run, the schedule catches up on missed runs."
      - {eval_time: 195m, alertname: QuipuScheduleMissed, exp_alerts: []}

  - name: a slow disk
    interval: 1m
    input_series:
      - {series: 'quipu_store_commit_seconds_bucket{job="quipu", instance="m", le="0.5"}', values: "0x40"}
      - {series: 'quipu_store_commit_seconds_bucket{job="quipu", instance="m", le="1.0"}', values: "0+60x40"}
      - {series: 'quipu_store_commit_seconds_bucket{job="quipu", instance="m", le="+Inf"}', values: "0+60x40"}
    alert_rule_test:
      - eval_time: 30m
        alertname: QuipuCommitsSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "Commit latency on m is 995ms (p99)"
              description: "Submissions wait for commits. The disk of the data directory is slow or overloaded."

  - name: requests that fail, and refusals that do not count
    interval: 1m
    input_series:
      - {series: 'quipu_http_requests_total{job="quipu", instance="m", route="/v1/jobs", method="GET", status="200"}', values: "0+95x30"}
      - {series: 'quipu_http_requests_total{job="quipu", instance="m", route="/v1/jobs", method="GET", status="500"}', values: "0+5x30"}
      - {series: 'quipu_http_requests_total{job="quipu", instance="ok", route="/v1/jobs", method="GET", status="200"}', values: "0+95x30"}
      - {series: 'quipu_http_requests_total{job="quipu", instance="ok", route="/v1/jobs", method="GET", status="429"}', values: "0+50x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: QuipuHttpErrors
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "5% of the requests to m fail with 5xx"
              description: "See quipu_http_requests_total by route. The master's log has the reason for each failure."

  - name: gossip of strangers
    interval: 1m
    input_series:
      - {series: 'quipu_gossip_rejected_total{job="quipu", instance="m", reason="unknown_key"}', values: "0+60x30"}
      - {series: 'quipu_gossip_rejected_total{job="quipu", instance="m", reason="own"}', values: "0+60x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: QuipuGossipRejected
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m, reason: unknown_key}
            exp_annotations:
              summary: "m rejects gossip: unknown_key"
              description: "unknown_key: a node has another secret or cluster ID. stale: a clock is off by more than a minute. forged: packets are forged or corrupt."

  - name: a dispatcher that dies
    interval: 1m
    input_series:
      - {series: 'quipu_dispatcher_starts_total{job="quipu", instance="m"}', values: "1x60 2 3 4 5x10"}
      - {series: 'quipu_dispatcher_starts_total{job="quipu", instance="ok"}', values: "1x80"}
    alert_rule_test:
      - eval_time: 70m
        alertname: QuipuDispatcherRestarts
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "The dispatcher of m keeps restarting"
              description: "It panicked, which is a bug; the log has the panic message. Jobs continue."

  - name: file descriptors run out
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="quipu", instance="m"}', values: "900x20"}
      - {series: 'process_max_fds{job="quipu", instance="m"}', values: "1024x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: QuipuFileDescriptorsLow
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m is running out of file descriptors"
              description: "900 are open. Raise LimitNOFILE, or lower the connection limits."

  - name: how busy the slots are
    interval: 15s
    input_series:
      - {series: 'quipu_node_leased{job="quipu", instance="m", node_id="a"}', values: "8x4"}
      - {series: 'quipu_node_slots{job="quipu", instance="m", node_id="a"}', values: "4x4"}
      - {series: 'quipu_node_leased{job="quipu", instance="m", node_id="b"}', values: "1x4"}
      - {series: 'quipu_node_slots{job="quipu", instance="m", node_id="b"}', values: "4x4"}
    promql_expr_test:
      - expr: quipu:slots:busy_ratio
        eval_time: 1m
        exp_samples: [{labels: 'quipu:slots:busy_ratio{job="quipu", instance="m"}', value: 0.625}]

  - name: certificates, of which one is not renewed
    interval: 1m
    input_series:
      - {series: 'quipu_certificate_left_seconds{job="quipu", instance="m", certificate="http", source="file"}', values: "1296000x39 1123200x90"}
      - {series: 'quipu_certificate_left_seconds{job="quipu", instance="m", certificate="link", source="cluster"}', values: "345600x130"}
    alert_rule_test:
      - {eval_time: 80m, alertname: QuipuCertificateEndsSoon, exp_alerts: []}
      - eval_time: 2h
        alertname: QuipuCertificateEndsSoon
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m, certificate: http, source: file}
            exp_annotations:
              summary: "The http certificate of m expires in 13 days"
              description: "Replace the certificate file; it is reloaded when it changes. A certificate issued by the cluster is renewed at half of its lifetime; if that failed, the master's log has the reason."
