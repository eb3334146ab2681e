# Three nodes on one host: for development and for trying failures, as the host can fail too.
#
#   mkdir -m 700 secrets
#   openssl rand -hex 32 > secrets/cluster; openssl rand -hex 16 > secrets/password
#   chmod 644 secrets/* document.toml
#   docker compose up -d
#   PGPASSWORD=$(cat secrets/password) psql "host=localhost,localhost,localhost port=6432,6442,6452 user=postgres"
#
# The containers' user must be able to read those files, so only their directory protects the
# secrets. For backups, set `archive.to` to /archive, which all nodes share.
name: quorate

x-node: &node
  image: quorate:0.7.0
  restart: unless-stopped
  # A writer switches over before it stops.
  stop_grace_period: 1h
  # For PostgreSQL's parallel queries.
  shm_size: 256m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  secrets: [cluster, password, document]
  environment:
    QUORATE_PEERS: n1,n2,n3
    # Otherwise each of the three would size PostgreSQL for the whole host.
    QUORATE_SMALL: "true"
    QUORATE_SECRET_FILE: /run/secrets/cluster
    QUORATE_SUPERUSER_PASSWORD_FILE: /run/secrets/password
    QUORATE_DOCUMENT: /run/secrets/document
  healthcheck:
    # The image has no HTTP client but the shell's sockets.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/6434; printf 'GET /ready HTTP/1.0\r\n\r\n' >&3; head -1 <&3 | grep -q ' 200 '
    interval: 5s
    start_period: 60s

services:
  n1:
    <<: *node
    hostname: n1
    volumes: [n1:/var/lib/quorate, archive:/archive]
    ports: ["127.0.0.1:6432:6432", "127.0.0.1:6434:6434"]
  n2:
    <<: *node
    hostname: n2
    volumes: [n2:/var/lib/quorate, archive:/archive]
    ports: ["127.0.0.1:6442:6432", "127.0.0.1:6444:6434"]
  n3:
    <<: *node
    hostname: n3
    volumes: [n3:/var/lib/quorate, archive:/archive]
    ports: ["127.0.0.1:6452:6432", "127.0.0.1:6454:6434"]

volumes:
  n1:
  n2:
  n3:
  archive:

secrets:
  cluster:
    file: secrets/cluster
  password:
    file: secrets/password
  document:
    file: document.toml
