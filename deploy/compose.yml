# Three masters and any number of workers; with --profile monitoring also Prometheus and Grafana. See docs/INSTALL.md.

x-environment: &environment
  QUIPU_SECRET_FILE: /secret/secret
  QUIPU_SEEDS: master-1:7400,master-2:7400,master-3:7400
  QUIPU_ADVERTISE: auto
  QUIPU_MASTER__HTTP: 0.0.0.0:7402
  QUIPU_MASTER__RPC: 0.0.0.0:7401
  QUIPU_MASTER__GOSSIP: 0.0.0.0:7400
  QUIPU_MASTER__PEERS: 0.0.0.0:7403
  QUIPU_WORKER__GOSSIP: 0.0.0.0:7400
  QUIPU_WORKER__SPILL_DIR: /data
  # For commands that are run in a container.
  QUIPU_CLUSTER: https://master-1:7402,https://master-2:7402,https://master-3:7402

x-node: &node
  image: ${QUIPU_IMAGE:-quipu}
  # The image is built here; one of that name in a public registry would be a stranger's.
  pull_policy: never
  environment: *environment
  depends_on:
    secret: {condition: service_completed_successfully}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # A worker drains for a minute at most.
  stop_grace_period: 90s

x-script: &script
  image: quipu-shell
  pull_policy: never
  entrypoint: [sh, -ec]

services:
  secret:
    <<: *script
    build: {context: .., dockerfile: deploy/Dockerfile, target: shell}
    network_mode: none
    volumes: ["secret:/secret"]
    command:
      - |
        umask 077
        [ -s /secret/secret ] || quipu secret new > /secret/secret
        chown 65532 /secret/secret

  master-1:
    <<: *node
    build: {context: .., dockerfile: deploy/Dockerfile}
    command: master --expect 3 --data-dir /data --node-id master-1 --host-name master-1 --host-name localhost
    volumes: ["secret:/secret:ro", "master-1:/data"]
    ports: ["127.0.0.1:7402:7402"]

  master-2:
    <<: *node
    command: master --expect 3 --data-dir /data --node-id master-2 --host-name master-2
    volumes: ["secret:/secret:ro", "master-2:/data"]

  master-3:
    <<: *node
    command: master --expect 3 --data-dir /data --node-id master-3 --host-name master-3
    volumes: ["secret:/secret:ro", "master-3:/data"]

  worker:
    <<: *node
    command: worker
    # /tmp is in memory, so each worker spills to a volume of its own.
    volumes: ["secret:/secret:ro", "/data"]
    deploy: {replicas: 2}

  # Prometheus gets a token that only reads, and never the secret. Its image runs as user 65534.
  scrape-token:
    <<: *script
    profiles: [monitoring]
    environment: *environment
    depends_on:
      master-1: {condition: service_healthy}
    volumes: ["secret:/secret:ro", "scrape:/scrape"]
    command:
      - |
        umask 077
        [ -s /scrape/token ] || quipu token new prometheus --role read > /scrape/token
        quipu secret ca > /scrape/ca.pem
        chown 65534 /scrape/*

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    depends_on:
      scrape-token: {condition: service_completed_successfully}
    command: --config.file=/etc/quipu/compose.yml --storage.tsdb.path=/prometheus
    volumes: ["./prometheus:/etc/quipu:ro", "scrape:/scrape:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [monitoring]
    volumes:
      - ./grafana/datasource.yml:/etc/grafana/provisioning/datasources/quipu.yml:ro
      - ./grafana/provider.yml:/etc/grafana/provisioning/dashboards/quipu.yml:ro
      - ./grafana/quipu.json:/etc/grafana/dashboards/quipu.json:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  secret:
  scrape:
  prometheus:
  master-1:
  master-2:
  master-3:
