# Three nodes on this host: `docker compose up`, or `docker-compose up`. See docs/deployment.md.
#
# docker-compose 1.29 has no `up --wait`: use `up --detach`, and then `raftlog status --wait 60s`.
# Give commands all three published addresses, because your host cannot resolve the names that the nodes use.
# Without raftlog on your host: `docker compose exec n1 raftlog kv get greeting --node n1:7001`.
# `docker compose down --volumes` deletes the data.
#
# A recreated container rejoins with its volume, and a node that lost its volume replaces its former self. Ask
# `raftlog may-stop` before you remove a volume. A node that keeps exiting with code 5 has a damaged log: stop the node,
# and run `docker compose run --rm n3 log verify /data/node`.
#
# Environment variables:
#   RAFTLOG_MACHINE               the state machine, as module:Class; the volumes remember it
#   RAFTLOG_RELEASE               a name for your release; change it with any setting that commands depend on
#   RAFTLOG_ACCEPT                further values of --accept-code, such as the approval that `raftlog check-release` asks for
#   RAFTLOG_PORT_1, _2, _3        the gRPC ports on the host
#   RAFTLOG_HTTP_PORT_1, _2, _3   the HTTP ports on the host
#   RAFTLOG_BASE                  the base image; see the Dockerfile

x-raftlog: &raftlog
  image: raftlog # only n1 builds the image; concurrent builds for each service would conflict over its name
  pull_policy: never
  init: true # PID 1 ignores signals without a handler, such as a SIGTERM that arrives while Python starts

x-node: &node
  <<: *raftlog
  restart: unless-stopped
  stop_grace_period: 300s # a stopping node writes the snapshot from which the next release starts
  environment:
    RAFTLOG_RELEASE: ${RAFTLOG_RELEASE:-}
  healthcheck:
    # Healthy while /readyz returns 200. The image has no curl. Compose does not restart an unhealthy container.
    test:
      - CMD
      - python
      - -c
      - |
        import http.client, sys
        node = http.client.HTTPConnection("127.0.0.1", 7080)
        node.request("GET", "/readyz")
        response = node.getresponse()
        print(response.read().decode())
        sys.exit(response.status != 200)
    interval: 5s
    timeout: 4s
    retries: 3
    start_period: 60s

services:
  n1:
    <<: *node
    build:
      context: .
      args:
        BASE: ${RAFTLOG_BASE:-python:3.15-slim}
    command:
      - serve
      - --data-dir=/data/node
      - --name=n1
      - --listen=0.0.0.0:7001
      - --advertise=n1:7001
      - --cluster=n1:7001,n2:7001,n3:7001
      - --http=0.0.0.0:7080
      - --insecure # the network of these containers is trusted, and ports are published on loopback only
      - --machine=${RAFTLOG_MACHINE:-statemachines.kv:KeyValue}
      - --accept-code=results,${RAFTLOG_ACCEPT:-}
    ports: ["127.0.0.1:${RAFTLOG_PORT_1:-7001}:7001", "127.0.0.1:${RAFTLOG_HTTP_PORT_1:-7081}:7080"]
    volumes: ["n1:/data"]

  n2:
    <<: *node
    command:
      - serve
      - --data-dir=/data/node
      - --name=n2
      - --listen=0.0.0.0:7001
      - --advertise=n2:7001
      - --cluster=n1:7001,n2:7001,n3:7001
      - --http=0.0.0.0:7080
      - --insecure
      - --machine=${RAFTLOG_MACHINE:-statemachines.kv:KeyValue}
      - --accept-code=results,${RAFTLOG_ACCEPT:-}
    ports: ["127.0.0.1:${RAFTLOG_PORT_2:-7002}:7001", "127.0.0.1:${RAFTLOG_HTTP_PORT_2:-7082}:7080"]
    volumes: ["n2:/data"]

  n3:
    <<: *node
    command:
      - serve
      - --data-dir=/data/node
      - --name=n3
      - --listen=0.0.0.0:7001
      - --advertise=n3:7001
      - --cluster=n1:7001,n2:7001,n3:7001
      - --http=0.0.0.0:7080
      - --insecure
      - --machine=${RAFTLOG_MACHINE:-statemachines.kv:KeyValue}
      - --accept-code=results,${RAFTLOG_ACCEPT:-}
    ports: ["127.0.0.1:${RAFTLOG_PORT_3:-7003}:7001", "127.0.0.1:${RAFTLOG_HTTP_PORT_3:-7083}:7080"]
    volumes: ["n3:/data"]

  # `docker-compose --profile test run --rm test`: clients read and write registers, and their history is checked.
  test:
    <<: *raftlog
    profiles: [test]
    entrypoint: [python, -m, jepsen_like]
    command: [against, --seconds=20, "n1:7001", "n2:7001", "n3:7001"]
    depends_on:
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}

volumes:
  n1:
  n2:
  n3:
