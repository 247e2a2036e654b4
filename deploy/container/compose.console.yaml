# Adds TLS, a login and the console to compose.yaml. Create the files of step 2 in docs/guides/cluster.md,
# with subjectAltName=DNS:member-1,DNS:member-2,DNS:member-3,DNS:localhost,IP:127.0.0.1. Then run:
#   sudo install -D -o 10001 -m 400 -t /etc/woodpecker member.pem member.key secret
#   sudo install -m 444 ca.pem /etc/woodpecker
#   docker compose -f deploy/container/compose.yaml -f deploy/container/compose.console.yaml up --build
#
# Open https://localhost:7401, leave the user's name empty, and enter the secret. The other members
# are at ports 7402 and 7403. Kafka clients now need SASL_SSL, and a user from `woodpecker user add`.
x-member: &member
  environment:
    WOODPECKER_ALLOW_ANONYMOUS: "false"
    WOODPECKER_SECRET_FILE: /etc/woodpecker/secret
    WOODPECKER_TLS_CA: /etc/woodpecker/ca.pem
    WOODPECKER_TLS_CERT: /etc/woodpecker/member.pem
    WOODPECKER_TLS_KEY: /etc/woodpecker/member.key
    WOODPECKER_STREAMING_HTTP_TLS: "on"
    WOODPECKER_STREAMING_CONSOLE_HOSTS: localhost
  volumes: ["${TLS_DIR:-/etc/woodpecker}:/etc/woodpecker:ro"]
  healthcheck:
    # The check stays inside the container and sends nothing secret, so it accepts any certificate.
    test:
      - CMD
      - python
      - -c
      - "import ssl, urllib.request as r; r.urlopen('https://127.0.0.1:7400/readyz', context=ssl._create_unverified_context())"

services:
  prometheus:
    command: ["--config.file=/etc/prometheus/prometheus-tls.yaml"]
    volumes:
      - ../monitoring/prometheus-tls.yaml:/etc/prometheus/prometheus-tls.yaml:ro
      - ${TLS_DIR:-/etc/woodpecker}/ca.pem:/etc/prometheus/ca.pem:ro
  member-1:
    <<: *member
    ports: ["127.0.0.1:7401:7400"]
  member-2:
    <<: *member
    ports: ["127.0.0.1:7402:7400"]
  member-3:
    <<: *member
    ports: ["127.0.0.1:7403:7400"]
