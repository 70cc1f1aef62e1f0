# Three schedulers, three stores, a gateway and a client: `docker compose up`. See docs/use/installing.md.
# This trial uses plaintext within its own network, and publishes its ports only on loopback.
#
# `docker compose exec client flotilla status` runs a command. One store and one scheduler may be stopped at a time.
# `docker compose down` keeps the data, and `--volumes` deletes them.
#
# FLOTILLA_PAGE_PORT (8379) serves the status page, the command line and TiKV's clients, while scheduler-1 runs.
# FLOTILLA_ETCD_PORT (8380) serves etcd's clients, which must not sync their endpoints.
# FLOTILLA_STAGE=prebuilt takes the binary of `make package`, and FLOTILLA_BASE_IMAGE chooses the base image.

x-flotilla: &flotilla
  build:
    context: .
    target: ${FLOTILLA_STAGE:-source}
    args:
      BASE_IMAGE: ${FLOTILLA_BASE_IMAGE:-debian:bookworm-slim}
  init: true
  restart: unless-stopped

x-schedulers: &schedulers scheduler-1:2379,scheduler-2:2379,scheduler-3:2379

x-server: &server
  <<: *flotilla
  healthcheck:
    # GET /readyz; the image has no HTTP client.
    test:
      - CMD
      - bash
      - -c
      - >-
        address=$${FLOTILLA_ADDR:-$$FLOTILLA_LISTEN} && exec 3<>/dev/tcp/127.0.0.1/$${address##*:} &&
        printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && read -r _ code _ <&3 && [ $$code = 200 ]
    interval: 5s
    start_period: 2m

x-scheduler: &scheduler
  <<: *server
  environment:
    FLOTILLA_ADDR: 0.0.0.0:2379
    FLOTILLA_INSECURE: "true"
    FLOTILLA_PEERS: scheduler-1=scheduler-1:2379,scheduler-2=scheduler-2:2379,scheduler-3=scheduler-3:2379

x-store: &store
  <<: *server
  environment:
    FLOTILLA_ADDR: 0.0.0.0:20160
    FLOTILLA_INSECURE: "true"
    FLOTILLA_SCHEDULERS: *schedulers
  depends_on: [scheduler-1, scheduler-2, scheduler-3]

services:
  scheduler-1:
    <<: *scheduler
    command: scheduler --name scheduler-1
    volumes: ["scheduler-1:/var/lib/flotilla"]
    # This port serves the status page, the command line and TiKV's clients on the host.
    ports: ["127.0.0.1:${FLOTILLA_PAGE_PORT:-8379}:2379"]
  scheduler-2:
    <<: *scheduler
    command: scheduler --name scheduler-2
    volumes: ["scheduler-2:/var/lib/flotilla"]
  scheduler-3:
    <<: *scheduler
    command: scheduler --name scheduler-3
    volumes: ["scheduler-3:/var/lib/flotilla"]

  store-1:
    <<: *store
    command: store --advertise-addr store-1:20160
    volumes: ["store-1:/var/lib/flotilla"]
  store-2:
    <<: *store
    command: store --advertise-addr store-2:20160
    volumes: ["store-2:/var/lib/flotilla"]
  store-3:
    <<: *store
    command: store --advertise-addr store-3:20160
    volumes: ["store-3:/var/lib/flotilla"]

  gateway:
    <<: *server
    command: etcd --advertise-addr gateway:23790
    environment:
      FLOTILLA_LISTEN: 0.0.0.0:23790
      FLOTILLA_INSECURE: "true"
      FLOTILLA_SCHEDULERS: *schedulers
    depends_on: [store-1, store-2, store-3]
    # This port serves etcd's clients on the host.
    ports: ["127.0.0.1:${FLOTILLA_ETCD_PORT:-8380}:23790"]

  # For `docker compose exec client flotilla`.
  client:
    <<: *flotilla
    entrypoint: [sleep, infinity]
    environment:
      FLOTILLA_ENDPOINTS: *schedulers
    depends_on:
      store-1: {condition: service_healthy}
      store-2: {condition: service_healthy}
      store-3: {condition: service_healthy}
      gateway: {condition: service_healthy}

volumes:
  scheduler-1:
  scheduler-2:
  scheduler-3:
  store-1:
  store-2:
  store-3:
