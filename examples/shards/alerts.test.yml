# Durations and texts of alerts.yml: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a lasting problem fires across a change of the directory's leader, and a brief one does not
    interval: 30s
    input_series:
      - { series: 'shards_host_problem{host="1", peer="3", problem="down", cause="C", remedy="R"}', values: 1 1 stale }
      - { series: 'shards_host_problem{host="2", peer="3", problem="down", cause="C", remedy="R"}', values: _ _ _ 1 1 }
      - { series: 'shards_host_problem{host="1", peer="4", problem="apply_slow", cause="C", remedy="R"}', values: 1 stale }
    alert_rule_test:
      - { alertname: ShardsHostUnhealthy, eval_time: 90s, exp_alerts: [] }
      - alertname: ShardsHostUnhealthy
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, peer: "3", problem: down, cause: C, remedy: R }
            exp_annotations:
              summary: "Host 3 is unhealthy: C"
              description: "Remedy: R. `shards status` lists the affected regions."
  - name: an election and a repair fire nothing
    interval: 30s
    input_series:
      - { series: 'shards_healthy{host="1"}', values: 0 0 1x20 }
      - { series: 'shards_replicas_leaderless{host="1"}', values: 9 9 0x20 }
      - { series: 'shards_regions_degraded{host="1"}', values: 9x15 0x6 }
      - { series: 'shards_directory_degraded{host="1"}', values: 1x15 0x6 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[11m])', eval_time: 11m, exp_samples: [] }
  - name: the loss of all hosts fires for their deployment, and the loss of one host does not
    interval: 30s
    input_series:
      - { series: 'shards_healthy{job="a", host="1"}', values: 1 stale }
      - { series: 'shards_healthy{job="b", host="1"}', values: 1 stale }
      - { series: 'shards_healthy{job="b", host="2"}', values: 1x3 }
    promql_expr_test:
      - { expr: &firing 'count by (alertname, job) (ALERTS{alertstate="firing"})', eval_time: 1m, exp_samples: [] }
      - { expr: *firing, eval_time: 90s, exp_samples: [{ labels: '{alertname="ShardsAllHostsDown", job="a"}', value: 1 }] }
  - name: hosts that were never scraped fire too
    interval: 30s
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [{ labels: '{alertname="ShardsAllHostsDown"}', value: 1 }] }
