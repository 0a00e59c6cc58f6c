# Alert rules for a Prometheus that scrapes every host (`shards serve --metrics`), with one job per deployment.
#
# List this file under `rule_files` in prometheus.yml. tests/sim/alerts.rs causes a fault for each rule.
groups:
  - name: shards
    rules:
      - alert: ShardsAllHostsDown
        # Fires for a job that had hosts in the last day, and otherwise if no job has any.
        expr: group by (job) (present_over_time(shards_healthy[1d])) unless on (job) shards_healthy or on () absent(shards_healthy)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No host of shards can be scraped
          description: All hosts are down, or Prometheus cannot reach their metrics ports. Start them on their data directories, and check `shards status`.
      - alert: ShardsHostUnhealthy
        # The window bridges a change of the directory's leader, and a fault that comes and goes.
        expr: max by (job, peer, problem, cause, remedy) (max_over_time(shards_host_problem[1m]))
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Host {{ $labels.peer }} is unhealthy: {{ $labels.cause }}"
          description: "Remedy: {{ $labels.remedy }}. `shards status` lists the affected regions."
      - alert: ShardsHealthCheckFailing
        expr: shards_healthy == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Host {{ $labels.host }} fails its health check
          description: Its /health states the cause. If all hosts fail, the directory has probably lost its quorum.
      - alert: ShardsReplicasLeaderless
        expr: shards_replicas_leaderless > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} replicas on host {{ $labels.host }} know no leader"
          description: Their regions have lost a quorum, or this host is partitioned. Start the hosts that are down, and check the network.
      - alert: ShardsRegionsDegraded
        expr: max by (job) (max_over_time(shards_regions_degraded[1m]) + max_over_time(shards_directory_degraded[1m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} regions lack a leader or three healthy voters"
          description: Another failure may stop them. Repair the hosts that `shards status` names, or add a host.
      - alert: ShardsCertificateExpiring
        expr: shards_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The certificate of host {{ $labels.host }} expires in {{ $value | humanizeDuration }}
          description: Peers and clients will then reject the host. Replace its certificate and key; no restart is needed.
      - alert: ShardsCaExpiring
        expr: shards_tls_ca_expiry_timestamp_seconds - time() < 14 * 86400
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The CA of host {{ $labels.host }} expires in {{ $value | humanizeDuration }}
          description: Add a new CA to every CA file, including those of clients. Then replace all certificates.
      - alert: ShardsTlsReloadFailed
        expr: shards_tls_reload_failed == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Host {{ $labels.host }} cannot use its TLS files
          description: Its log has the reason. It may still be using its previous certificate, so fix the files before a restart.
