# When somebody should be woken (critical), or should look during the day (warning). What to do
# stands in docs/monitoring.md; of its alarms only that of requests under way is missing, since the limit is a
# setting and no metric. A test holds every metric that is named here against /metrics.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: coterie
  labels:
    app.kubernetes.io/name: coterie
spec:
  groups:
    - name: coterie
      rules:
        - alert: CoteriePeerUnreachable
          expr: max by (peer) (coterie_peer_reachable) == 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: No other node can reach {{ $labels.peer }}.
            description: With N = 3, one more absent node leaves some keys without a quorum.
        - alert: CoterieNotReady
          expr: coterie_ready == 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} does not serve."
            description: Its /readyz says why.
        - alert: CoterieNotScraped
          expr: up{job="coterie"} == 0 or absent(up{job="coterie"})
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: A node cannot be scraped, or none is known.
            description: It is down, or a NetworkPolicy keeps Prometheus from its admin port.
        - alert: CoterieStuck
          expr: coterie_stuck == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: A loop of {{ $labels.instance }}, or its disk, hangs.
            description: Its /healthz says which one.
        - alert: CoterieRecordsDamaged
          expr: increase(coterie_records_lost_total[1h]) > 0
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.instance }} returns damaged data.
            description: The records are rebuilt from other nodes; the disk will do it again.
        - alert: CoterieDiskUnreadable
          expr: increase(coterie_store_reads_failed_total[1h]) > 0
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} cannot read some of its disk."
            description: Other nodes answer for it. Once all of them are well, delete its volume, and it is rebuilt from them.
        - alert: CoterieDiskFull
          expr: coterie_store_free_bytes < 2e9 or increase(coterie_commits_refused_total[5m]) > 0
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.instance }} is nearly full.
            description: Below storage.min_free, writes are refused while reads go on.
        - alert: CoterieHintsDoNotDrain
          expr: coterie_hints_held > 0 and on () min(coterie_peer_reachable) == 1
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} keeps hints although every node can be reached."
            description: They should drain within minutes; `coterie hints` says for whom they are.
        - alert: CoterieHintsOld
          expr: coterie_hints_age_max_seconds > 3600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} keeps a write for another node for over an hour."
            description: Until it is handed over, the write has a copy less; `coterie hints` says for whom.
        - alert: CoterieRebuildStuck
          expr: >-
            coterie_partitions_rebuilding > 0
            and increase(coterie_partitions_rebuilt_total[30m]) == 0
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} rebuilds its copies, and none gets done."
            description: coterie_rebuilding_waits_for says which nodes it waits for.
        - alert: CoterieChangeStuck
          expr: >-
            max by (peer, stage) (coterie_change_waits_for_seconds) > 1800
            and on () max(changes(coterie_change_left{what="partitions"}[30m])) == 0
          labels: {severity: warning}
          annotations:
            summary: A change of the ring has waited for {{ $labels.peer }} for half an hour.
            description: Nothing was brought over meanwhile; `coterie status` says what ends the wait.
        - alert: CoterieRequestsFail
          expr: >-
            sum(rate(coterie_failures_total[5m]))
            / sum(rate(rpc_server_call_duration_seconds_count[5m])) > 0.001
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: More than one request in a thousand fails.
            description: rpc_server_call_duration_seconds_count has them by status.
        - alert: CoterieCommitsSlow
          expr: >-
            histogram_quantile(0.99, sum by (le, instance)
            (rate(coterie_commit_duration_seconds_bucket[5m]))) > 0.1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The disk of {{ $labels.instance }} is slow.
            description: Every acknowledged write waits for a commit; one in a hundred takes over 100 ms.
        - alert: CoterieHintsFull
          expr: >-
            coterie_hints_held_bytes / coterie_hints_max_bytes > 0.8
            or increase(coterie_hints_refused_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has hardly room for more hints."
            description: Past hints.max_bytes a hint is refused, and a write with too few homes fails with HINTS_FULL.
        - alert: CoterieRebuilds
          expr: coterie_partitions_rebuilding > 0
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has been rebuilding its copies for an hour."
            description: No answer of them counts until then; `coterie status` says how much is left.
        - alert: CoterieRecordsRefused
          expr: increase(coterie_records_refused_total[1h]) > 0
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} is sent damaged records, and refuses them."
            description: Its log names the sender, whose memory may be bad, or the network between them.
        - alert: CoterieTreesRebuilt
          expr: increase(coterie_trees_rebuilt_total[1d]) > 0
          labels: {severity: warning}
          annotations:
            summary: What {{ $labels.instance }} had noted of its records disagreed with its disk.
            description: Records were damaged, or files were changed behind its back.
        - alert: CoterieUnverified
          expr: >-
            min_over_time(coterie_partitions_unverified[7d]) > 0
            and delta(coterie_partitions_unverified[7d]) >= 0
            and coterie_uptime_seconds > 604800
          labels: {severity: warning}
          annotations:
            summary: Scrubs of {{ $labels.instance }} do not get through.
            description: See scrub.bytes_per_second; not one partition fewer is unverified than a week ago.
        - alert: CoterieMachineOverloaded
          expr: delta(coterie_gossip_lag_max_seconds[10m]) > 1
          labels: {severity: warning}
          annotations:
            summary: Gossip of {{ $labels.instance }} stood still for over a second.
            description: Its machine is so loaded that the node may be taken for dead.
        - alert: CoterieCollectionStuck
          expr: coterie_collection_round_age_max_seconds > 86400
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has had a round of collection open for a day."
            description: A member cannot be reached, or hints for one are left; its log says which. Nothing is lost by waiting.
