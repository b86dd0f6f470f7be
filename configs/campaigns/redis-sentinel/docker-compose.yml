# Redis with a replica, and a Sentinel that promotes the replica if the primary is silent for two seconds.
x-redis: &redis
  image: ${REDIS_IMAGE:-redis:7}
  restart: unless-stopped

services:
  primary:
    <<: *redis
    command: redis-server --protected-mode no --appendonly yes --appendfsync always --repl-diskless-sync-delay 0
    ports: ["6380:6379"]
    healthcheck:
      test: redis-cli ping | grep PONG
      start_period: 5m
      start_interval: 1s

  replica:
    <<: *redis
    command: >
      redis-server --protected-mode no --appendonly yes --appendfsync always --repl-diskless-sync-delay 0
      --replicaof primary 6379 --replica-announce-ip replica
    ports: ["6381:6379"]
    depends_on:
      primary: {condition: service_healthy}
    healthcheck:
      test: redis-cli role | grep -xE 'master|connected'
      start_period: 5m
      start_interval: 1s

  sentinel:
    <<: *redis
    # Sentinel rewrites its file, so it needs a copy.
    command: sh -c 'cp -n /etc/sentinel.conf . ; exec redis-server /data/sentinel.conf --sentinel'
    ports: ["26379:26379"]
    volumes:
      - ./sentinel.conf:/etc/sentinel.conf:ro
    depends_on:
      replica: {condition: service_healthy}
    healthcheck:
      test: redis-cli -p 26379 sentinel replicas store | grep -x ok
      start_period: 5m
      start_interval: 1s
