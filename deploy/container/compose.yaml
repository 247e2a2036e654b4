# Three members, an S3 server and Prometheus on one machine, for trying them out:
#   docker compose -f deploy/container/compose.yaml up --build
#   docker compose -f deploy/container/compose.yaml exec member-1 woodpecker status
#
# Kafka clients on this machine connect to 127.0.0.1:19091, and other containers to member-1:9092.
# For clients on other machines, set KAFKA_HOST to this machine's IP address. There is no TLS and
# no login, so do that only in a network that you trust. Prometheus is at http://127.0.0.1:9090.
# compose.console.yaml adds TLS, a login and the console.
x-member: &member
  # Each member gets an image name of its own, because parallel builds of one name collide.
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  depends_on:
    s3:
      condition: service_healthy
  environment:
    WOODPECKER_STORE: "s3://bucket/wal?endpoint=http://s3:8333&allow_http=true"
    WOODPECKER_ALLOW_ANONYMOUS: "true"
    AWS_ACCESS_KEY_ID: admin
    AWS_SECRET_ACCESS_KEY: secretsecret
  mem_limit: 2g
  stop_grace_period: 60s
  restart: unless-stopped
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - "import urllib.request as r; r.urlopen('http://127.0.0.1:7400/readyz')"
    interval: 5s
    start_period: 60s

services:
  s3:
    image: chrislusf/seaweedfs:4.18
    restart: unless-stopped
    command: ["mini", "-dir=/data", "-bucket=bucket"]
    environment:
      AWS_ACCESS_KEY_ID: admin
      AWS_SECRET_ACCESS_KEY: secretsecret
    volumes: ["s3:/data"]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8333/healthz"]
      interval: 2s
      retries: 30
  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    command: ["--config.file=/etc/prometheus/prometheus.yaml"]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ../monitoring/prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ../monitoring/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - ./targets.yaml:/etc/prometheus/targets.yaml:ro
  member-1:
    <<: *member
    command:
      - up
      - --dir=/var/lib/woodpecker
      - --advertise=member-1
      - --kafka=0.0.0.0:9092
      - --kafka=outside@0.0.0.0:19091=${KAFKA_HOST:-127.0.0.1}:19091
      - --http=0.0.0.0:7400
    ports: ["${KAFKA_HOST:-127.0.0.1}:19091:19091"]
    volumes: ["member-1:/var/lib/woodpecker"]
  member-2:
    <<: *member
    command:
      - up
      - --dir=/var/lib/woodpecker
      - --advertise=member-2
      - --kafka=0.0.0.0:9092
      - --kafka=outside@0.0.0.0:19092=${KAFKA_HOST:-127.0.0.1}:19092
      - --http=0.0.0.0:7400
    ports: ["${KAFKA_HOST:-127.0.0.1}:19092:19092"]
    volumes: ["member-2:/var/lib/woodpecker"]
  member-3:
    <<: *member
    command:
      - up
      - --dir=/var/lib/woodpecker
      - --advertise=member-3
      - --kafka=0.0.0.0:9092
      - --kafka=outside@0.0.0.0:19093=${KAFKA_HOST:-127.0.0.1}:19093
      - --http=0.0.0.0:7400
    ports: ["${KAFKA_HOST:-127.0.0.1}:19093:19093"]
    volumes: ["member-3:/var/lib/woodpecker"]

volumes:
  s3:
  member-1:
  member-2:
  member-3:
