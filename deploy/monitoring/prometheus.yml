# An example of a configuration for Prometheus. Keep the names of the jobs beginning with `oms`: a rule relies on that.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  # One job for each server or cluster. List every node of a cluster. The token needs the grant `look *`.
  - job_name: oms
    scheme: https
    authorization:
      credentials_file: oms.token
    tls_config:
      ca_file: oms-ca.pem # the authority that has signed the server's certificate
    static_configs:
      - targets: ["broker.example.org:8080"]

  # Only for jobs on PostgreSQL or Redis: `oms dashboard`, behind a proxy with TLS. The token is OMS_DASHBOARD_TOKEN.
  - job_name: oms-jobs
    scheme: https
    authorization:
      credentials_file: oms-dashboard.token
    static_configs:
      - targets: ["jobs.example.org"]

  # The address of `oms run --health`. It has neither TLS nor a token, so keep it on a private network.
  - job_name: oms-workers
    static_configs:
      - targets: ["worker-1.example.org:9000"]
