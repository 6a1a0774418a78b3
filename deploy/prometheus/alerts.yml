# What a person should look at. `page` is for now, `ticket` for today. Each says what it means and what to do first.
groups:
  - name: quipu
    rules:
      - alert: QuipuMasterDown
        expr: up{job="quipu"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The master {{ $labels.instance }} does not answer"
          description: "Nothing is submitted or leased. Look at its process and its log. If it runs, the token or the CA of Prometheus may be wrong."

      - alert: QuipuStoreStopped
        expr: quipu_store_stopped == 1
        labels: {severity: page}
        annotations:
          summary: "The job log of {{ $labels.instance }} has stopped"
          description: "A commit has failed, and nothing more is accepted until the master is started again. Its log names the error: docs/RELIABILITY.md says what to do."

      - alert: QuipuDiskAlmostFull
        expr: quipu_disk_free_bytes < 2 * quipu_disk_reserved_bytes
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: "{{ $value | humanize1024 }}B are free. Below limits.disk_free_min_bytes jobs wait for room for their results, and below half of it nothing new is accepted. Forget ended jobs (quipu job forget), shorten limits.retention_ms, or make room."

      - alert: QuipuNoWorkers
        expr: sum by (job, instance) (quipu_nodes{role="worker", state="up"}) == 0 and on (job, instance) quipu_jobs_pending > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Jobs wait on {{ $labels.instance }}, and no worker is up"
          description: "quipu node list says which workers are known. A worker that is known and not up can't reach the master's RPC address, or runs another version."

      - alert: QuipuRivalMaster
        expr: quipu_rival_masters > 0
        labels: {severity: page}
        annotations:
          summary: "The cluster of {{ $labels.instance }} has a second master, with a store of its own"
          description: "Each has its own jobs and its own workers. quipu status names the other one: stop the one that is not wanted."

      - alert: QuipuNoLeader
        expr: quipu_leader_known == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} knows no master that leads"
          description: "Most of the masters that share the job log are away, or can't be reached from here: nothing new is accepted there. quipu master list names them once enough are back; docs/CLUSTER.md says what to do where they are gone for good."

      - alert: QuipuMasterUnwell
        expr: sum without (state) (quipu_masters{state!="well"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees a master that is away or in trouble"
          description: "The next failure may stop the cluster. quipu master status says which master it is, and why."

      - alert: QuipuCopiesMissing
        expr: quipu_copies_missing > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lacks results or uploads"
          description: "It has no room for them, or no master has them any more: quipu job retry --lost all computes them again."

      - alert: QuipuLeaderChanges
        expr: changes(quipu_leader_term[15m]) > 5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees one election after the other"
          description: "A master is overloaded, or the network between the masters is bad. master.election_ms gives them more time."

      - alert: QuipuWorkersLost
        expr: increase(quipu_workers_lost_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Workers of {{ $labels.instance }} come and go"
          description: "{{ $value | humanize }} connections were lost within 15 minutes without a drain. Look at the workers' logs for restarts, and at the network."

      - alert: QuipuAttemptsFail
        expr: quipu:attempts:bad_ratio5m > 0.05
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts on {{ $labels.instance }} fail"
          description: "Shards run again, and so results are right, but time is lost. quipu_attempts_ended_total by outcome says how they end: failed is the worker's own word, expired is silence, lost is a closed connection."

      - alert: QuipuQueueAlmostFull
        expr: quipu_jobs_pending > 0.8 * quipu_jobs_pending_limit
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The queue of {{ $labels.instance }} is almost full"
          description: "{{ $value | humanize }} jobs are pending. At limits.jobs_pending_max clients are told to try again later."

      - alert: QuipuJobsStuck
        expr: sum by (job, instance) (quipu_jobs{state="running"}) > 0 and on (job, instance) increase(quipu_shards_completed_total[15m]) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Jobs run on {{ $labels.instance }}, and no shard is completed"
          description: "quipu job explain says what a job waits for. Very slow formulas look like this too."

      - alert: QuipuScheduleFails
        expr: quipu_schedule_failures_in_a_row > 0
        labels: {severity: ticket}
        annotations:
          summary: "Schedule {{ $labels.schedule }} of {{ $labels.instance }} has failed"
          description: "{{ $value | humanize }} runs in a row have failed or were refused. quipu schedule show {{ $labels.schedule }} says why; quipu job retry repeats the last one."

      - alert: QuipuScheduleMissed
        expr: increase(quipu_schedule_runs_total{outcome="missed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Runs of schedule {{ $labels.schedule }} of {{ $labels.instance }} were left out"
          description: "They were due while no master ran, or while the schedule was paused, and are not made up for. Submit their job by hand if it matters; --missed run makes up for them from now on."

      - alert: QuipuCommitsSlow
        expr: quipu:store_commit:p99_5m > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Commits of {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99)"
          description: "Submissions wait for them. The disk of the data folder is slow or busy with something else."

      - alert: QuipuHttpErrors
        expr: quipu:http:error_ratio5m > 0.01
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail with 5xx"
          description: "quipu_http_requests_total by route says which. The master's log has the reason of each."

      - alert: QuipuGossipRejected
        expr: sum by (job, instance, reason) (rate(quipu_gossip_rejected_total{reason=~"unknown_key|forged|stale"}[5m])) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} rejects gossip: {{ $labels.reason }}"
          description: "unknown_key: a node with another secret or cluster id. stale: a clock that is more than a minute off. forged: somebody tries, or packets are damaged."

      - alert: QuipuDispatcherRestarts
        expr: increase(quipu_dispatcher_starts_total[1h]) > 2
        labels: {severity: ticket}
        annotations:
          summary: "The dispatcher of {{ $labels.instance }} was started again"
          description: "It panicked, which is a defect: the log has the panic. Jobs go on."

      - alert: QuipuCertificateEndsSoon
        expr: quipu_certificate_left_seconds{source="file"} / 86400 < 14 or quipu_certificate_left_seconds{source="cluster"} / 86400 < 2
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} ends in {{ $value | humanize }} days"
          description: "Write a new one into its file: it is read when it changes. One of the cluster's own renews itself when half of its life is over; if it has not, the master's log says why."

      - alert: QuipuFileDescriptorsLow
        expr: process_open_fds{job="quipu"} > 0.8 * process_max_fds{job="quipu"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors"
          description: "{{ $value | humanize }} are open. Raise LimitNOFILE, or lower limits on connections."
