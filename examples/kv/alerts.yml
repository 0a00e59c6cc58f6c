# What an operator of kv must know of: rules for Prometheus that scrapes every node (`kv serve --metrics`).
#
# Name this file under `rule_files` in prometheus.yml. Fit the numbers to your machines where a rule says so. The tests in
# tests/it/alerts.rs and faults.rs cause what each rule warns of, and see that it fires.
groups:
  - name: kv
    rules:
      # 1 for each unhealthy node, with the labels fault, cause and remedy. The leader's view covers a node that cannot be scraped.
      - record: kv:node_fault
        expr: |
          max without (instance, peer) (
            label_replace(
              (openconsensus_fault == 1 or openconsensus_peer_fault == 1)
                * ignoring (peer, cause, remedy) group_left (cause, remedy) openconsensus_fault_info,
              "node", "$1", "peer", "(.+)"
            )
          )
      - alert: KvNoLeader
        expr: openconsensus_condition{condition="leaderless"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.node }} knows no leader
          description: If all nodes say so, the cluster takes no writes. Start the nodes that are down. If all run, check the links between them.
      - alert: KvMemberSilent
        expr: openconsensus_peer_active == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.peer }} does not respond to its leader
          description: The cluster goes on without it, but may not survive the loss of another node. Start it, or check the link to it.
      - alert: KvMemberReplaced
        expr: openconsensus_peer_replaced == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.peer }} has lost its data, or some of it
          description: It was started with an empty directory, or from an old copy of it. It counts toward no quorum, and it does not recover by itself. `kv member replace` puts a new node in its place, under a new id.
      - alert: KvReplicaDiverged
        expr: openconsensus_replica_diverged == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: The data of node {{ $labels.node }} differs from that of other nodes
          description: It may serve wrong values, and would copy them to new nodes as the leader. Stop it, keep its directory, and run `kv member replace`. If a majority of the nodes say so, no copy is known to be right, so back up each node first.
      - alert: KvStrangerSpeaks
        expr: increase(openconsensus_messages_refused_total[5m]) > 0 or increase(kv_calls_refused_total[5m]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} gets messages that are for another node
          description: It has lost its data, or the sender has a wrong address, cluster name or certificate. `kv status` says who the sender is.
      - alert: KvDiskNearlyFull
        # Less than what comes in while you sleep.
        expr: kv_disk_free_bytes < 2e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of node {{ $labels.node }} has {{ $value | humanize1024 }}B free
          description: Enlarge it, or remove other files from it. `kv snapshot` and then `kv purge` shorten the log.
      - alert: KvDiskReserveInUse
        expr: kv_disk_reserve_in_use == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: The disk of node {{ $labels.node }} is full
          description: The node is using its disk reserve. If it leads, it rejects puts and accepts deletes. Enlarge the disk, or remove other files from it.
      - alert: KvApplyLags
        # The range keeps the timer running while a node alternates between slow and stalled.
        expr: max_over_time(kv:node_fault{fault=~"apply_.*"}[1m])
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} is unhealthy: {{ $labels.cause }}'
          description: 'Its reads wait, and so do writes if it leads. Remedy: {{ $labels.remedy }}.'
      - alert: KvLogLags
        # Brief lag is normal under load. Allow for the time that a snapshot transfer takes.
        expr: kv:node_fault{fault="log_lagging"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} is unhealthy: {{ $labels.cause }}'
          description: 'The cluster may not survive the loss of another node. Remedy: {{ $labels.remedy }}.'
      - alert: KvNodeUnhealthy
        # A stalled or slow disk, failing snapshots, a wrong address, and any other fault that has no rule of its own.
        expr: max_over_time(kv:node_fault{fault!~"apply_.*|log_lagging|unreachable|data_lost"}[1m])
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} is unhealthy: {{ $labels.cause }}'
          description: '`kv status` and its log have the details. Remedy: {{ $labels.remedy }}.'
      - alert: KvWritesSlow
        # In seconds. Set it to what your clients can bear.
        expr: rate(openconsensus_write_seconds_sum{stage="whole"}[5m]) / rate(openconsensus_write_seconds_count{stage="whole"}[5m]) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Writes take {{ $value | humanizeDuration }} on average
          description: '`kv status` shows which stage takes the time. Slow in `stable` is the disk of the leader, slow in `committed` are the other disks or the links to them.'
      - alert: KvOutcomesUnknown
        expr: increase(kv_requests_total{outcome="unknown"}[5m]) > 10
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: Clients of node {{ $labels.node }} do not know what became of their writes
          description: Leaders have lost their leadership with writes in flight. Look for nodes that stop, links that fail and disks that hang.
      - alert: KvClockLeaps
        expr: increase(openconsensus_clock_jumps_total[10m]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.node }} has stopped or leapt
          description: Lease reads depend on clocks. Each leap that is noticed ends a lease, and one that is not noticed can make such a read wrong. Look at how the machine keeps its time.
      - alert: KvElectionsPaused
        expr: openconsensus_condition{condition="elections_paused"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} starts no elections
          description: An operator has paused them and may have forgotten it. `kv elections resume` ends that.
      - alert: KvCertificateExpiring
        expr: kv_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}
          description: Peers and clients will then reject the node. Replace its certificate and key; no restart is needed.
      - alert: KvCaExpiring
        expr: kv_tls_ca_expiry_timestamp_seconds - time() < 14 * 86400
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The CA of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}
          description: Add a new CA to every CA file, including those of clients. Then replace all certificates.
      - alert: KvTlsReloadFailed
        expr: kv_tls_reload_failed == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} cannot use its TLS files
          description: Its log has the reason. It may still be using its previous certificate, so fix the files before a restart.
