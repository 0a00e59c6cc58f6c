# Thresholds and durations of alerts.yml: promtool test rules alerts.test.yml
# In each test node 1 triggers the alert, and node 2 does not.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: KvNoLeader
    interval: 30s
    input_series:
      - &node1 { series: 'kv_build_info{node="1"}', values: 1x40 }
      - &node2 { series: 'kv_build_info{node="2"}', values: 1x40 }
      - &node3 { series: 'kv_build_info{node="3"}', values: 1x40 }
      - { series: 'openconsensus_condition{node="1", condition="leaderless"}', values: 1 1 }
      - { series: 'openconsensus_condition{node="2", condition="leaderless"}', values: 1 0 }
    promql_expr_test:
      - expr: &firing count by (alertname, severity, node) (ALERTS{alertstate="firing"})
        eval_time: 0s
        exp_samples: []
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvNoLeader", severity="critical", node="1"}', value: 1 }
  # Job b has a node that serves.
  - name: KvNoNodeServes
    interval: 30s
    input_series:
      - { series: 'kv_build_info{job="a", node="1"}', values: 1x2 }
      - { series: 'kv_build_info{job="a", node="2"}', values: 1x2 }
      - { series: 'kv_serves_clients{job="a", node="1"}', values: 0x2 }
      - { series: 'kv_serves_clients{job="a", node="2"}', values: 0x2 }
      - { series: 'kv_build_info{job="b", node="1"}', values: 1x2 }
      - { series: 'kv_build_info{job="b", node="2"}', values: 1x2 }
      - { series: 'kv_serves_clients{job="b", node="1"}', values: 0x2 }
      - { series: 'kv_serves_clients{job="b", node="2"}', values: 1x2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvNoNodeServes", severity="critical", job="a"}', value: 1 }
  - name: KvHistoryConflict
    interval: 30s
    input_series:
      - *node1
      - *node2
      - { series: 'kv_peer_history_conflict{node="1", peer="3"}', values: _ 1 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvHistoryConflict", severity="critical", node="1"}', value: 1 }
  - name: KvMemberSilent
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_peer_active{node="1", peer="3"}', values: 0 0 0 }
      - { series: 'openconsensus_peer_active{node="2", peer="3"}', values: 0 1 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvMemberSilent", severity="warning", node="1"}', value: 1 }
  - name: KvMemberReplaced
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_peer_replaced{node="1", peer="3"}', values: 0 1 }
      - { series: 'openconsensus_peer_replaced{node="2", peer="3"}', values: 0 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvMemberReplaced", severity="critical", node="1"}', value: 1 }
  - name: KvWitnessLogRunsOut
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_peer_witness_log_used_ratio{node="1", peer="3"}', values: 0.25x2 }
      - { series: 'openconsensus_peer_witness_log_used_ratio{node="2", peer="3"}', values: 0.24x2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvWitnessLogRunsOut", severity="warning", node="1"}', value: 1 }
  # Node 2 has no peer.
  - name: KvNodeHasOnlyCopy
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_node_loss{node="1", member="1", outcome="may_lose_writes"}', values: 1x2 }
      - { series: 'openconsensus_peer_active{node="1", peer="3"}', values: 1x2 }
      - { series: 'openconsensus_node_loss{node="2", member="2", outcome="may_lose_writes"}', values: 1x2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvNodeHasOnlyCopy", severity="critical", node="1"}', value: 1 }
  # The cluster of node 2 has one zone.
  - name: KvZoneHasOnlyCopy
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_zone_loss{node="1", zone="a", outcome="may_lose_writes"}', values: 1x10 }
      - { series: 'openconsensus_zone_loss{node="1", zone="b", outcome="may_lose_writes"}', values: 0x10 }
      - { series: 'openconsensus_zone_loss{node="2", zone="a", outcome="may_lose_writes"}', values: 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="KvZoneHasOnlyCopy", severity="warning", node="1"}', value: 1 }
  - name: KvReplicaDiverged
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_replica_diverged{node="1"}', values: 0 1 }
      - { series: 'openconsensus_replica_diverged{node="2"}', values: NaN 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvReplicaDiverged", severity="critical", node="1"}', value: 1 }
  - name: KvStrangerSpeaks
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_messages_refused_total{node="1"}', values: 0 0 1+0x12 }
      - { series: 'openconsensus_messages_refused_total{node="2"}', values: 7+0x14 }
      - { series: 'kv_calls_refused_total{node="3"}', values: 0 0 1+0x12 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvStrangerSpeaks", severity="warning", node="1"}', value: 1 }
          - { labels: '{alertname="KvStrangerSpeaks", severity="warning", node="3"}', value: 1 }
      - { expr: *firing, eval_time: 7m, exp_samples: [] }
  - name: KvDiskNearlyFull
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_disk_free_bytes{node="1"}', values: 1.9e9+0x10 }
      - { series: 'kv_disk_free_bytes{node="2"}', values: 2e9+0x10 }
      - { series: 'kv_disk_bytes{node="2", part="state"}', values: 2e9+0x10 }
      - { series: 'kv_disk_free_bytes{node="3"}', values: 5e9+0x10 }
      - { series: 'kv_disk_bytes{node="3", part="state"}', values: 6e9+0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="KvDiskNearlyFull", severity="warning", node="1"}', value: 1 }
          - { labels: '{alertname="KvDiskNearlyFull", severity="warning", node="3"}', value: 1 }
  - name: KvDiskReserveInUse
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_disk_reserve_in_use{node="1"}', values: 0 1 }
      - { series: 'kv_disk_reserve_in_use{node="2"}', values: 0 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvDiskReserveInUse", severity="critical", node="1"}', value: 1 }
  # Node 1 stalls repeatedly, and its leader, node 3, reports that too. Node 2 stalls once.
  - name: KvApplyLags
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_fault{node="1", fault="apply_stalled"}', values: 1 0 1 0 1 }
      - { series: 'openconsensus_fault{node="2", fault="apply_stalled"}', values: 1 0 0 0 0 }
      - { series: 'openconsensus_peer_fault{node="3", peer="1", fault="apply_stalled"}', values: 1 0 1 0 1 }
      - { series: 'openconsensus_fault_info{node="1", fault="apply_stalled", cause="it hangs", remedy="restart it"}', values: 1+0x4 }
      - { series: 'openconsensus_fault_info{node="2", fault="apply_stalled", cause="it hangs", remedy="restart it"}', values: 1+0x4 }
      - { series: 'openconsensus_fault_info{node="3", fault="apply_stalled", cause="it hangs", remedy="restart it"}', values: 1+0x4 }
    alert_rule_test:
      - { alertname: KvApplyLags, eval_time: 1m30s, exp_alerts: [] }
      - alertname: KvApplyLags
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, node: "1", fault: apply_stalled, cause: it hangs, remedy: restart it }
            exp_annotations:
              summary: "Node 1 is unhealthy: it hangs"
              description: "Its reads wait, and so do writes if it leads. Remedy: restart it."
  - name: KvLogLags
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_peer_fault{node="3", peer="1", fault="log_lagging"}', values: 1+0x30 }
      - { series: 'openconsensus_peer_fault{node="3", peer="2", fault="log_lagging"}', values: 1+0x9 0 1+0x19 }
      - { series: 'openconsensus_fault_info{node="3", fault="log_lagging"}', values: 1+0x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="KvLogLags", severity="warning", node="1"}', value: 1 }
  # Node 1 cannot be scraped. Node 2 is left to KvMemberSilent.
  - name: KvNodeUnhealthy
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_peer_fault{node="3", peer="1", fault="snapshot_failing"}', values: 1+0x4 }
      - { series: 'openconsensus_peer_fault{node="3", peer="2", fault="unreachable"}', values: 1+0x4 }
      - { series: 'openconsensus_fault_info{node="3", fault="snapshot_failing"}', values: 1+0x4 }
      - { series: 'openconsensus_fault_info{node="3", fault="unreachable"}', values: 1+0x4 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="KvNodeUnhealthy", severity="warning", node="1"}', value: 1 }
  - name: KvWritesSlow
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_write_seconds_sum{node="1", stage="whole"}', values: 0+6x11 }
      - { series: 'openconsensus_write_seconds_sum{node="2", stage="whole"}', values: 0+4x11 }
      - { series: 'openconsensus_write_seconds_count{node="1", stage="whole"}', values: 0+10x11 }
      - { series: 'openconsensus_write_seconds_count{node="2", stage="whole"}', values: 0+10x11 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m30s
        exp_samples:
          - { labels: '{alertname="KvWritesSlow", severity="warning", node="1"}', value: 1 }
  - name: KvOutcomesUnknown
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_requests_total{node="1", outcome="unknown"}', values: 0 0 11+0x12 }
      - { series: 'kv_requests_total{node="2", outcome="unknown"}', values: 0 0 9+0x12 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvOutcomesUnknown", severity="warning", node="1"}', value: 1 }
      - { expr: *firing, eval_time: 7m, exp_samples: [] }
  - name: KvClockLeaps
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_clock_jumps_total{node="1"}', values: 0 0 1+0x22 }
      - { series: 'openconsensus_clock_jumps_total{node="2"}', values: 3 3 0+0x22 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvClockLeaps", severity="warning", node="1"}', value: 1 }
      - { expr: *firing, eval_time: 12m, exp_samples: [] }
  # The clock starts at 0. Node 3 triggers the alert too.
  - name: KvClockSkewed
    interval: 30s
    input_series:
      - *node1
      - { series: 'kv_clock_timestamp_seconds{node="1"}', values: 28800+30x10 }
      - { series: 'kv_clock_timestamp_seconds{node="2"}', values: 2+30x10 }
      - { series: 'kv_clock_timestamp_seconds{node="3"}', values: -4+30x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="KvClockSkewed", severity="warning", node="1"}', value: 1 }
          - { labels: '{alertname="KvClockSkewed", severity="warning", node="3"}', value: 1 }
  - name: KvClockAhead
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_clock_skew_seconds{node="1"}', values: 4x10 }
      - { series: 'openconsensus_clock_skew_seconds{node="2"}', values: NaN 2x9 }
      - { series: 'openconsensus_clock_skew_seconds{node="3"}', values: -28800+0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="KvClockAhead", severity="warning", node="1"}', value: 1 }
  - name: KvElectionsPaused
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'openconsensus_condition{node="1", condition="elections_paused"}', values: 1+0x30 }
      - { series: 'openconsensus_condition{node="2", condition="elections_paused"}', values: 1+0x29 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="KvElectionsPaused", severity="warning", node="1"}', value: 1 }
  # The clock starts at 0, and 14 days are 1209600 s.
  - name: KvCertificateExpiring
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_tls_certificate_expiry_timestamp_seconds{node="1"}', values: 1209610+0x1 }
      - { series: 'kv_tls_certificate_expiry_timestamp_seconds{node="2"}', values: 1300000+0x1 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvCertificateExpiring", severity="warning", node="1"}', value: 1 }
  - name: KvCaExpiring
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_tls_ca_expiry_timestamp_seconds{node="1"}', values: 1209610+0x1 }
      - { series: 'kv_tls_ca_expiry_timestamp_seconds{node="2"}', values: 1300000+0x1 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0s, exp_samples: [] }
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="KvCaExpiring", severity="warning", node="1"}', value: 1 }
  - name: KvTlsReloadFailed
    interval: 30s
    input_series:
      - *node1
      - *node2
      - *node3
      - { series: 'kv_tls_reload_failed{node="1"}', values: 1+0x20 }
      - { series: 'kv_tls_reload_failed{node="2"}', values: 1+0x19 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m30s, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvTlsReloadFailed", severity="warning", node="1"}', value: 1 }
  # Job a loses all nodes, and job b one.
  - name: KvAllNodesDown
    interval: 30s
    input_series:
      - { series: 'kv_build_info{job="a", node="1"}', values: 1 stale }
      - { series: 'kv_build_info{job="a", node="2"}', values: 1 stale }
      - { series: 'kv_build_info{job="b", node="1"}', values: 1 stale }
      - { series: 'kv_build_info{job="b", node="2"}', values: 1x3 stale }
    promql_expr_test:
      - { expr: &jobs 'count by (alertname, severity, job) (ALERTS{alertstate="firing"})', eval_time: 1m, exp_samples: [] }
      - expr: *jobs
        eval_time: 1m30s
        exp_samples:
          - { labels: '{alertname="KvAllNodesDown", severity="critical", job="a"}', value: 1 }
      - expr: *jobs
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvAllNodesDown", severity="critical", job="a"}', value: 1 }
          - { labels: '{alertname="KvAllNodesDown", severity="critical", job="b"}', value: 1 }
  - name: KvAllNodesDown without an earlier scrape
    interval: 30s
    input_series:
      - { series: 'lease_build_info{node="1"}', values: 1x2 }
    promql_expr_test:
      - expr: *jobs
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvAllNodesDown", severity="critical"}', value: 1 }
  # A node of another program has the same job and id as a healthy node of kv, and every fault.
  - name: another program fires nothing
    interval: 30s
    input_series:
      - { series: 'kv_build_info{instance="kv", node="1"}', values: 1x40 }
      - { series: 'lease_build_info{instance="lease", node="1"}', values: 1x40 }
      - { series: 'openconsensus_condition{instance="lease", node="1", condition="leaderless"}', values: 1x40 }
      - { series: 'openconsensus_condition{instance="lease", node="1", condition="elections_paused"}', values: 1x40 }
      - { series: 'openconsensus_peer_active{instance="lease", node="1", peer="2"}', values: 0x40 }
      - { series: 'openconsensus_peer_replaced{instance="lease", node="1", peer="2"}', values: 1x40 }
      - { series: 'openconsensus_replica_diverged{instance="lease", node="1"}', values: 1x40 }
      - { series: 'openconsensus_messages_refused_total{instance="lease", node="1"}', values: 0+1x40 }
      - { series: 'openconsensus_clock_skew_seconds{instance="lease", node="1"}', values: 9x40 }
      - { series: 'openconsensus_clock_jumps_total{instance="lease", node="1"}', values: 0+1x40 }
      - { series: 'openconsensus_write_seconds_sum{instance="lease", node="1", stage="whole"}', values: 0+9x40 }
      - { series: 'openconsensus_write_seconds_count{instance="lease", node="1", stage="whole"}', values: 0+1x40 }
      - { series: 'openconsensus_fault{instance="lease", node="1", fault="apply_stalled"}', values: 1x40 }
      - { series: 'openconsensus_peer_fault{instance="lease", node="1", peer="2", fault="log_lagging"}', values: 1x40 }
      - { series: 'openconsensus_fault_info{instance="lease", node="1", fault="apply_stalled"}', values: 1x40 }
      - { series: 'openconsensus_fault_info{instance="lease", node="1", fault="log_lagging"}', values: 1x40 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }
