# promtool test rules: each alert fires when it should, and not before.
rule_files: [alerts.yml, recording.yml]
evaluation_interval: 15s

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
              summary: "The master m does not answer"
              description: "Nothing is submitted or leased. Look at its process and its log. If it runs, the token or the CA of Prometheus may be wrong."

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
              description: "A commit has failed, and nothing more is accepted until the master is started again. Its log names the error: docs/RELIABILITY.md says what to do."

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
              description: "64MiB are free. Below limits.disk_free_min_bytes jobs wait for room for their results, and below half of it nothing new is accepted. Forget ended jobs (quipu job forget), shorten limits.retention_ms, or make room."

  - name: jobs without workers, and workers without jobs
    interval: 15s
    input_series:
      - {series: 'quipu_nodes{job="quipu", instance="busy", role="worker", state="up"}', values: "2x4 0x20"}
      - {series: 'quipu_jobs_pending{job="quipu", instance="busy"}', values: "3x24"}
      - {series: 'quipu_nodes{job="quipu", instance="idle", role="worker", state="up"}', values: "0x24"}
      - {series: 'quipu_jobs_pending{job="quipu", instance="idle"}', values: "0x24"}
    alert_rule_test:
      - {eval_time: 2m, alertname: QuipuNoWorkers, exp_alerts: []}
      - eval_time: 4m
        alertname: QuipuNoWorkers
        exp_alerts:
          - exp_labels: {severity: page, job: quipu, instance: busy}
            exp_annotations:
              summary: "Jobs wait on busy, and no worker is up"
              description: "quipu node list says which workers are known. A worker that is known and not up can't reach the master's RPC address, or runs another version."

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
              summary: "The cluster of m has a second master, with a store of its own"
              description: "Each has its own jobs and its own workers. quipu status names the other one: stop the one that is not wanted."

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
              summary: "m knows no master that leads"
              description: "Most of the masters that share the job log are away, or can't be reached from here: nothing new is accepted there. quipu master list names them once enough are back; docs/CLUSTER.md says what to do where they are gone for good."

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
              summary: "m sees a master that is away or in trouble"
              description: "The next failure may stop the cluster. quipu master status says which master it is, and why."
      - {eval_time: 8m, alertname: QuipuCopiesMissing, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuCopiesMissing
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m lacks results or uploads"
              description: "It has no room for them, or no master has them any more: quipu job retry --lost all computes them again."
      - {eval_time: 8m, alertname: QuipuLeaderChanges, exp_alerts: []}
      - eval_time: 25m
        alertname: QuipuLeaderChanges
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m}
            exp_annotations:
              summary: "m sees one election after the other"
              description: "A master is overloaded, or the network between the masters is bad. master.election_ms gives them more time."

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
              summary: "Workers of m come and go"
              description: "10 connections were lost within 15 minutes without a drain. Look at the workers' logs for restarts, and at the network."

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
              description: "Shards run again, and so results are right, but time is lost. quipu_attempts_ended_total by outcome says how they end: failed is the worker's own word, expired is silence, lost is a closed connection."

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
              description: "1.5k jobs are pending. At limits.jobs_pending_max clients are told to try again later."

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
              summary: "Jobs run on stuck, and no shard is completed"
              description: "quipu job explain says what a job waits for. Very slow formulas look like this too."

  - name: a schedule that fails until it succeeds, and one whose master was away
    interval: 1m
    input_series:
      - {series: 'quipu_schedule_failures_in_a_row{job="quipu", instance="m", namespace="default", schedule="3"}', values: "0x9 2x9 0x20"}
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
              description: "2 runs in a row have failed or were refused. quipu schedule show 3 says why; quipu job retry repeats the last one."
      - {eval_time: 25m, alertname: QuipuScheduleFails, exp_alerts: []}
      - {eval_time: 15m, alertname: QuipuScheduleMissed, exp_alerts: []}
      - eval_time: 30m
        alertname: QuipuScheduleMissed
        exp_alerts:
          - exp_labels: {severity: ticket, job: quipu, instance: m, namespace: default, schedule: "4", outcome: missed}
            exp_annotations:
              summary: "Runs of schedule 4 of m were left out"
              description: "They were due while no master ran, or while the schedule was paused, and are not made up for. Submit their job by hand if it matters; --missed run makes up for them from now on."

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
              summary: "Commits of m take 995ms (p99)"
              description: "Submissions wait for them. The disk of the data folder is slow or busy with something else."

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
              description: "quipu_http_requests_total by route says which. The master's log has the reason of each."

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
              description: "unknown_key: a node with another secret or cluster id. stale: a clock that is more than a minute off. forged: somebody tries, or packets are damaged."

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
              summary: "The dispatcher of m was started again"
              description: "It panicked, which is a defect: the log has the panic. Jobs go on."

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
              summary: "m runs out of file descriptors"
              description: "900 are open. Raise LimitNOFILE, or lower limits on connections."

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
              summary: "The http certificate of m ends in 13 days"
              description: "Write a new one into its file: it is read when it changes. One of the cluster's own renews itself when half of its life is over; if it has not, the master's log says why."
