# A throwaway cluster of three nodes, with their traces (http://localhost:16686) and their metrics
# (http://localhost:8889/metrics).
#
#   docker compose up --build --detach
#   coterie status --exit-when-healthy    once they have found each other
#   coterie set greeting hello            any of 127.0.0.1:7400, :7410, :7420
#   redis-cli incr visits                 any of 127.0.0.1:6379, :6389, :6399
#   docker compose kill node-1            SIGKILL; then `coterie status`, and `coterie get greeting`
#   docker compose start node-1           and `coterie status --exit-when-healthy`
#   docker compose down --volumes
#
# The service `init` creates the cluster once, and records that in a volume of its own. If the nodes later lose
# all their volumes, they wait. To start again with an empty cluster, run `docker compose down --volumes`.
#
# The nodes have no TLS and no authentication, so their ports are published on loopback only.
# That needs Docker Engine 28 or newer: older versions let other hosts of the local network reach such ports.

x-node: &node
  image: coterie:0.3.0
  # Only node-0 builds it: three builds of one name get in each other's way.
  pull_policy: never
  command: [serve, --set, log.format=json]
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  COTERIE__LISTEN__INTERNAL: 0.0.0.0:7401
  COTERIE__LISTEN__ADMIN: 0.0.0.0:7402
  COTERIE__LISTEN__REDIS: 0.0.0.0:6379
  COTERIE__LISTEN__INSECURE: "true"
  COTERIE__BOOTSTRAP__SEEDS: dns:///nodes:7401
  # The nodes share one node's default memory budget.
  COTERIE__MEMORY__NODES: 3
  COTERIE__TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
  # Every request, for looking at; the default is one in a hundred.
  COTERIE__TELEMETRY__SAMPLE_RATIO: 1

services:
  node-0:
    <<: *node
    build: .
    environment:
      <<: *settings
      COTERIE__NODE__NAME: node-0
      # Clients on this machine follow the members: each has a port of its own here, too.
      COTERIE__LISTEN__CLIENT: 0.0.0.0:7400
      COTERIE__ADVERTISE__CLIENT: 127.0.0.1:7400
      COTERIE__ADVERTISE__INTERNAL: 172.30.74.10:7401
      COTERIE__ADVERTISE__ADMIN: 127.0.0.1:7402
      COTERIE__ADVERTISE__REDIS: 127.0.0.1:6379
      COTERIE_ADDR: 127.0.0.1:7400
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7402:7402", "127.0.0.1:6379:6379"]
    volumes: ["node-0:/data"]
    networks:
      nodes: {ipv4_address: 172.30.74.10, aliases: [nodes]}

  node-1:
    <<: *node
    environment:
      <<: *settings
      COTERIE__NODE__NAME: node-1
      COTERIE__LISTEN__CLIENT: 0.0.0.0:7410
      COTERIE__ADVERTISE__CLIENT: 127.0.0.1:7410
      COTERIE__ADVERTISE__INTERNAL: 172.30.74.11:7401
      COTERIE__ADVERTISE__ADMIN: 127.0.0.1:7412
      COTERIE__ADVERTISE__REDIS: 127.0.0.1:6389
      COTERIE_ADDR: 127.0.0.1:7410
    ports: ["127.0.0.1:7410:7410", "127.0.0.1:7412:7402", "127.0.0.1:6389:6379"]
    volumes: ["node-1:/data"]
    networks:
      nodes: {ipv4_address: 172.30.74.11, aliases: [nodes]}

  node-2:
    <<: *node
    environment:
      <<: *settings
      COTERIE__NODE__NAME: node-2
      COTERIE__LISTEN__CLIENT: 0.0.0.0:7420
      COTERIE__ADVERTISE__CLIENT: 127.0.0.1:7420
      COTERIE__ADVERTISE__INTERNAL: 172.30.74.12:7401
      COTERIE__ADVERTISE__ADMIN: 127.0.0.1:7422
      COTERIE__ADVERTISE__REDIS: 127.0.0.1:6399
      COTERIE_ADDR: 127.0.0.1:7420
    ports: ["127.0.0.1:7420:7420", "127.0.0.1:7422:7402", "127.0.0.1:6399:6379"]
    volumes: ["node-2:/data"]
    networks:
      nodes: {ipv4_address: 172.30.74.12, aliases: [nodes]}

  # `up` and `restart` start this container again, so the marker keeps it from creating a second cluster.
  init:
    <<: *node
    command: [init, "--addr=node-0:7400", --timeout=5m, --marker=/data/initialized]
    depends_on: [node-0, node-1, node-2]
    healthcheck: {disable: true}
    volumes: ["init:/data"]
    networks: [nodes]

  otel-collector:
    image: otel/opentelemetry-collector:0.156.0
    command: [--config, /etc/otelcol/collector-config.yaml]
    volumes: ["./k8s/components/tracing/collector-config.yaml:/etc/otelcol/collector-config.yaml:ro"]
    ports: ["127.0.0.1:8889:8889"]
    networks: [nodes]

  jaeger:
    image: jaegertracing/jaeger:2.21.0
    command: [--config, /etc/jaeger/jaeger-config.yaml]
    volumes: ["./k8s/components/tracing/jaeger-config.yaml:/etc/jaeger/jaeger-config.yaml:ro"]
    # `up --wait` fails if a container exits, unless another depends on its completion.
    depends_on:
      init: {condition: service_completed_successfully}
    ports: ["127.0.0.1:16686:16686"]
    networks: [nodes]

networks:
  nodes:
    ipam:
      config: [{subnet: 172.30.74.0/24}]

volumes:
  init:
  node-0:
  node-1:
  node-2:
