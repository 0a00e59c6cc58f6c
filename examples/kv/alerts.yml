# Prometheus alert rules for kv. They assume that Prometheus scrapes every node (`kv serve --metrics`), with one job per cluster.
# All programs export the `openconsensus_` series, so the rules use only those of nodes that also export `kv_build_info`.
#
# List this file under `rule_files` in prometheus.yml, and adjust the thresholds that have a comment.
groups:
  - name: kv
    rules:
      # 1 for each unhealthy node, with the labels fault, cause and remedy. The leader's view covers a node that cannot be scraped.
      - record: kv:node_fault
        expr: |
          max without (instance, peer) (
            label_replace(
              ((openconsensus_fault == 1 or openconsensus_peer_fault == 1) and on (job, instance, node) kv_build_info)
                * ignoring (peer, cause, remedy) group_left (cause, remedy) openconsensus_fault_info,
              "node", "$1", "peer", "(.+)"
            )
          )
      - alert: KvAllNodesDown
        # Fires for a job that had nodes in the last day, and otherwise if no job has any.
        expr: group by (job) (present_over_time(kv_build_info[1d])) unless on (job) kv_build_info or on () absent(kv_build_info)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No node of kv can be scraped
          description: All nodes are down, or Prometheus cannot reach their metrics ports. Start them on their data directories, and check `kv status`.
      - alert: KvNoNodeServes
        expr: max by (job) (kv_serves_clients) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No node of kv serves clients
          description: Every node that can be scraped fails /health. `kv status`, and /readyz on each node, give the reason.
      - alert: KvNoLeader
        expr: openconsensus_condition{condition="leaderless"} == 1 and on (job, instance, node) kv_build_info
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.node }} has no leader
          description: If this fires on all nodes, the cluster accepts no writes. Start the nodes that are down. If all are running, check the links between them.
      - alert: KvMemberSilent
        expr: openconsensus_peer_active == 0 and on (job, instance, node) kv_build_info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.peer }} does not respond to its leader
          description: The cluster continues without it, but may not survive the loss of another node. Start it, or check the link to it.
      - alert: KvMemberReplaced
        expr: openconsensus_peer_replaced == 1 and on (job, instance, node) kv_build_info
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.peer }} has lost some or all of its data
          description: It was started with an empty directory, or from an old copy of it. It counts toward no quorum. Restart it on the right volume if that still exists. Otherwise replace it under a new id with `kv member replace`, or remove it and add it again empty.
      - alert: KvHistoryConflict
        expr: kv_peer_history_conflict == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.peer }} has stopped, because it has committed entries that the leader lacks
          description: The other nodes have lost acknowledged writes, for example in a rollback of their volumes. Keep the data of this node, which may be the only copy. Its log has the next steps.
      - alert: KvWitnessLogRunsOut
        # A share of the log that a witness retains. The rest is the time that an operator has to respond.
        expr: openconsensus_peer_witness_log_used_ratio >= 0.25 and on (job, instance, node) kv_build_info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.peer }} lacks {{ $value | humanizePercentage }} of the log that a witness retains
          description: At 100% the witness purges entries that it needs, and losing the other replica then loses acknowledged writes. Bring it back, replace it, or pause the writers.
      - alert: KvNodeHasOnlyCopy
        # It does not fire for a cluster of one node.
        expr: openconsensus_node_loss{outcome="may_lose_writes"} == 1 and on (job, instance, node) openconsensus_peer_active >= 0 and on (job, instance, node) kv_build_info
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The loss of node {{ $labels.member }} could now lose acknowledged writes
          description: Keep its disk, and take a backup. `kv status` shows which members are down or lag. Bring them back, or add a full voter.
      - alert: KvZoneHasOnlyCopy
        # It does not fire for a cluster in one zone.
        expr: openconsensus_zone_loss{outcome="may_lose_writes"} == 1 and on (job, instance, node) count by (job, instance, node) (openconsensus_zone_loss{outcome="may_lose_writes"} >= 0) > 1 and on (job, instance, node) kv_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The loss of zone {{ $labels.zone }} could now lose acknowledged writes
          description: Bring back the members in other zones that are down or lag. If a quorum lies in that zone, move a voter, or run `kv zones require 2`.
      - alert: KvReplicaDiverged
        expr: openconsensus_replica_diverged == 1 and on (job, instance, node) kv_build_info
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: The data of node {{ $labels.node }} differs from that of other nodes
          description: It may serve wrong values, and would copy them to new nodes as the leader. Keep its directory, and run `kv compare`. If a majority agrees, stop the nodes that differ and run `kv member replace`. Otherwise no replica is known to be correct, so back up each node.
      - alert: KvStrangerSpeaks
        expr: increase(openconsensus_messages_refused_total[5m]) > 0 and on (job, instance, node) kv_build_info or increase(kv_calls_refused_total[5m]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} receives messages addressed to another node
          description: It runs on the wrong data directory, or the sender has a wrong address, cluster name or certificate. `kv status` names the sender. A node that joins a restored or recovered cluster causes this briefly, which needs no action.
      - alert: KvDiskNearlyFull
        # In bytes. Set it above the amount that is written before an operator can respond. A snapshot for a peer needs as much as the state.
        expr: kv_disk_free_bytes < 2e9 or kv_disk_free_bytes < ignoring (part) kv_disk_bytes{part="state"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of node {{ $labels.node }} has {{ $value | humanize1024 }}B free
          description: With less free space than its state, the node may fail to catch a peer up. Enlarge the disk, or remove other files from it. `kv purge` shortens the log. It frees more after `kv snapshot`, but a snapshot needs space for a copy of the state.
      - alert: KvDiskReserveInUse
        expr: kv_disk_reserve_in_use == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: The disk of node {{ $labels.node }} is full
          description: The node is using its disk reserve. If it leads, it hands over to a voter that has space; without one it rejects puts and accepts deletes. Enlarge the disk, or remove other files from it.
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
        # A stalled or slow disk, failing snapshots, slow commits, a wrong address, and any other fault that has no rule of its own.
        expr: max_over_time(kv:node_fault{fault!~"apply_.*|log_lagging|unreachable|data_lost|disk_full|diverged"}[1m])
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} is unhealthy: {{ $labels.cause }}'
          description: '`kv status` and its log have the details. Remedy: {{ $labels.remedy }}.'
      - alert: KvWritesSlow
        # In seconds. Set it to the latency that your clients tolerate.
        expr: rate(openconsensus_write_seconds_sum{stage="whole"}[5m]) / rate(openconsensus_write_seconds_count{stage="whole"}[5m]) > 0.5 and on (job, instance, node) kv_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Writes take {{ $value | humanizeDuration }} on average
          description: '`kv status` shows which stage takes the time. If it is `stable`, check the disk of the leader. If it is `committed`, check the disks and links of the followers.'
      - alert: KvOutcomesUnknown
        expr: increase(kv_requests_total{outcome="unknown"}[5m]) > 10
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: Writes on node {{ $labels.node }} end with an unknown outcome
          description: A leader lost leadership with writes in flight. Check for crashed nodes, failed links and stalled disks.
      - alert: KvClockLeaps
        expr: increase(openconsensus_clock_jumps_total[10m]) > 0 and on (job, instance, node) kv_build_info
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.node }} has stopped or jumped
          description: Lease reads depend on clocks. A detected jump ends the lease, and an undetected one can cause a stale read. Check the clock source and time synchronization of the machine.
      - alert: KvClockSkewed
        # In seconds. Set it far below the shortest lease.
        expr: abs(kv_clock_timestamp_seconds - timestamp(kv_clock_timestamp_seconds)) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.node }} differs from that of Prometheus by {{ $value | humanizeDuration }}
          description: Clocks that are set while a majority is down may end leases early. Check the time synchronization of the node, or of Prometheus if this fires on all nodes.
      - alert: KvClockAhead
        # In seconds. A negative skew may last for ever, and needs no action.
        expr: openconsensus_clock_skew_seconds > 3 and on (job, instance, node) kv_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.node }} is {{ $value | humanizeDuration }} ahead of log time
          description: Durations are right, but timestamps differ from its clock. Correct that clock. If all clocks are right, the command advance-time ends the lag, and every lease that much sooner.
      - alert: KvElectionsPaused
        expr: openconsensus_condition{condition="elections_paused"} == 1 and on (job, instance, node) kv_build_info
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Elections are paused on node {{ $labels.node }}
          description: An operator paused them. If that is no longer needed, run `kv elections resume`.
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
