# An example configuration of Prometheus for a cluster of the hosts h1, h2 and h3. See docs/operations/monitoring.md.
#
# The rules and the dashboards expect job names that contain "ozone". The label `cluster` keeps clusters apart.
#
# With `cluster.disks`, also list each host's further datanodes, from port 21102. A sole manager has further OMs on 21192
# and 21193, and further SCMs on 21182 and 21183. `ozone health --json` prints the address of each process.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: ozone-om
    # A secure cluster serves the series of buckets only with the token in `om.metrics_token_file`.
    # authorization: {credentials_file: /etc/prometheus/ozone.token}
    static_configs:
      - targets: ["h1:9874", "h2:9874", "h3:9874"]
        labels: {cluster: main}
  - job_name: ozone-scm
    static_configs:
      - targets: ["h1:9876", "h2:9876", "h3:9876"]
        labels: {cluster: main}
  - job_name: ozone-datanode
    static_configs:
      - targets: ["h1:9882", "h2:9882", "h3:9882"]
        labels: {cluster: main}
  - job_name: ozone-s3g
    static_configs:
      - targets: ["h1:19878", "h2:19878", "h3:19878"]
        labels: {cluster: main}
  - job_name: ozone-httpfs
    static_configs:
      - targets: ["h1:14002", "h2:14002", "h3:14002"]
        labels: {cluster: main}
  - job_name: ozone-console
    static_configs:
      - targets: ["h1:19888", "h2:19888", "h3:19888"]
        labels: {cluster: main}
