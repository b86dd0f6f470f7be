# Prometheus for a site whose daemons have metrics.listen. Its certificate comes from
#   fermata certs issue --role metrics --name prometheus --out /etc/prometheus/fermata
# Let Prometheus read the key, and copy alerts.yml beside this file.

global:
  scrape_interval: 15s

rule_files: [alerts.yml]

# The rules expect the names of these jobs to begin with "fermata-".
scrape_configs:
  - job_name: fermata-coordinator
    scheme: https
    tls_config:
      server_name: coordinator.fermata # certificates name roles, not machines
      ca_file: /etc/fermata/ca.crt
      cert_file: /etc/prometheus/fermata.crt
      key_file: /etc/prometheus/fermata.key
    static_configs:
      - targets: ["head:7490"] # and all standbys

  - job_name: fermata-agent
    scheme: https
    tls_config:
      server_name: agent.fermata
      ca_file: /etc/fermata/ca.crt
      cert_file: /etc/prometheus/fermata.crt
      key_file: /etc/prometheus/fermata.key
    static_configs:
      - targets: ["head:7491", "node2:7491"]
