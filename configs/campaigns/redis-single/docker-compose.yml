# One Redis that answers a write only when it is on the disk.
services:
  redis:
    image: ${REDIS_IMAGE:-redis:7}
    command: redis-server --protected-mode no --appendonly yes --appendfsync ${APPENDFSYNC:-always}
    restart: unless-stopped
    ports: ["6380:6379"]
    volumes:
      - data:/data
    healthcheck:
      test: redis-cli ping | grep PONG
      start_period: 5m
      start_interval: 1s

volumes:
  data:
