# Three nodes on one machine, with users and TLS: docs/how-to/deploy-a-cluster.md. In this directory:
#   docker compose build secrets && docker compose up --detach
name: openmessaging

x-node: &node
  image: openmessaging
  pull_policy: never
  depends_on:
    secrets:
      condition: service_completed_successfully
  environment:
    OMS_SERVE_CLUSTER_FILE: /etc/cluster.toml
    OMS_SERVE_CLUSTER_LISTEN: 0.0.0.0:7669
    OMS_SERVE_SECURITY_USERS: /etc/openmessaging/users.json
    OMS_SERVE_TLS_CERTIFICATE: /etc/openmessaging/node.pem
  restart: unless-stopped
  stop_grace_period: 60s
  cap_drop: [ALL]
  ulimits:
    nofile: 65536

services:
  # Makes the authority, the secret and the user root once, and a new certificate each time it runs.
  secrets:
    image: openmessaging
    pull_policy: never
    build:
      context: ../..
      dockerfile: deploy/Containerfile
    entrypoint: [sh, /make-secrets.sh]
    command: [/var/lib/openmessaging, /etc/openmessaging, a, b, c, localhost, 127.0.0.1]
    volumes:
      - ./make-secrets.sh:/make-secrets.sh:ro
      - private:/var/lib/openmessaging
      - shared:/etc/openmessaging
    healthcheck:
      disable: true

  a:
    <<: *node
    command: [--node, a]
    ports: ["127.0.0.1:7671:7667", "127.0.0.1:8081:8080"]
    volumes:
      - ./cluster.toml:/etc/cluster.toml:ro
      - shared:/etc/openmessaging:ro
      - a:/var/lib/openmessaging

  b:
    <<: *node
    command: [--node, b]
    ports: ["127.0.0.1:7672:7667", "127.0.0.1:8082:8080"]
    volumes:
      - ./cluster.toml:/etc/cluster.toml:ro
      - shared:/etc/openmessaging:ro
      - b:/var/lib/openmessaging

  c:
    <<: *node
    command: [--node, c]
    ports: ["127.0.0.1:7673:7667", "127.0.0.1:8083:8080"]
    volumes:
      - ./cluster.toml:/etc/cluster.toml:ro
      - shared:/etc/openmessaging:ro
      - c:/var/lib/openmessaging

volumes:
  private:
  shared:
  a:
  b:
  c:
