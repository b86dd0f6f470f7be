name: shop

x-common: &common
  image: shop/look
  pull_policy: never

services:
  My_DB:
    <<: *common
    build: {context: image, target: wanted, network: none, args: [EDITION]}
    container_name: the_db
    hostname: db.example
    mac_address: "02:42:00:00:00:07"
    environment: [ROLE=db]
    user: ann
    group_add: [audio, 77]
    shm_size: 8m
    ulimits: {nofile: {soft: 500, hard: 600}}
    sysctls: {net.core.somaxconn: 77}
    deploy: {resources: {limits: {memory: 64m, cpus: "0.8", pids: 99}}}
    volumes:
      - data:/seeded
      - /new
      - {type: volume, source: bare, target: /hidden, volume: {nocopy: true}}
    networks:
      back: {ipv4_address: 172.28.5.2, aliases: [sql]}

  migrate:
    <<: *common
    entrypoint: []
    environment: [ROLE=migrate]
    restart: on-failure:5
    healthcheck: {disable: true}
    depends_on: {My_DB: {condition: service_healthy}}
    tmpfs: /scratch
    networks: [back]

  web:
    <<: *common
    command: []
    environment: [ROLE=web]
    user: "1234"
    deploy: {replicas: 2}
    healthcheck: {interval: 3s}
    depends_on: {My_DB: {condition: service_healthy}}

  app:
    <<: *common
    command: one "two words" '$$HOME' ${ABSENT:-usual} ""
    working_dir: /work
    env_file: app.env
    environment: {ROLE: app, T_REPLACED: service, T_UNSET: null, T_EMPTY: "", t.dotted: 1.50, T_DOLLAR: $$T_DOLLAR}
    links: ["My_DB:old"]
    extra_hosts: ["extra:172.28.5.2"]
    networks: [default, back]
    depends_on:
      migrate: {condition: service_completed_successfully}
      web: {condition: service_healthy}
    volumes:
      - ./conf:/conf:ro
      - ./conf/a:/etc/one
      - ./missing:/missing
      - {type: tmpfs, target: /long, tmpfs: {size: 2m, mode: 0770}}
    tmpfs: ["/small:size=1m,uid=7,mode=711,exec"]
    configs: [inline, {source: variable, target: /etc/variable, uid: "5", gid: "6", mode: 0440}]
    secrets: [key, {source: token, target: other}]

  alone:
    <<: *common
    profiles: [more]
    entrypoint: sh /bin/look own
    environment: [ROLE=alone]
    network_mode: none
    read_only: true
    tmpfs: /seeded
    tty: true

  never:
    <<: *common
    profiles: [other]

networks:
  back:
    internal: true
    driver_opts: {com.docker.network.driver.mtu: 1400}
    ipam: {config: [{subnet: 172.28.5.0/24, gateway: 172.28.5.1, ip_range: 172.28.5.128/25}]}
volumes: {data: {}, bare: {}}
configs:
  inline: {content: "edition ${EDITION}\n"}
  variable: {environment: TOKEN}
secrets:
  key: {file: conf/a}
  token: {environment: TOKEN}
