# Generated from config/prometheus/alerts.yaml by `.ci/alerts --write`. Edit that file.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: coterie
  labels:
    app.kubernetes.io/name: coterie
spec:
  groups:
    - name: coterie
      # The default of one minute would delay CoterieQuorumLost.
      interval: 15s
      rules:
        # A dead node exports nothing, so this rule remembers its cluster: for as long as the target
        # exists, or for an hour if the target is gone. The newest sample wins.
        - record: coterie:node:last_seen_seconds
          expr: |
            topk by (job, namespace, cluster, instance) (1,
              max by (job, namespace, cluster, instance, cluster_name, cluster_fingerprint) (
                timestamp(coterie_cluster_info)
                or last_over_time(coterie:node:last_seen_seconds[1h]) > time() - 3600
                or last_over_time(coterie:node:last_seen_seconds[1h]) and on (job, namespace, cluster, instance) up
              )
            )
        - record: coterie:node:info
          expr: group without () (coterie:node:last_seen_seconds)
        # 1 or 0.
        - record: coterie:node:has_quorum
          expr: coterie_partitions_unavailable == bool 0
        # The first part covers what a new process counted before its first scrape. A connection that is
        # closed at a limit counts as one overloaded request.
        - record: coterie:node:requests:rate5m
          expr: |
            sum by (job, namespace, cluster, instance, result) (
              coterie_requests_total / 300 > rate(coterie_requests_total[5m])
                and on (job, namespace, cluster, instance) coterie_uptime_seconds < 300
              or rate(coterie_requests_total[5m])
              or label_replace(rate(coterie_register_requests_total[5m]), "method", "Registers/$1", "method", "(.*)")
              or label_replace(rate(coterie_group_requests_total[5m]), "method", "Groups/$1", "method", "(.*)")
              or label_replace(rate(coterie_redis_commands_total[5m]), "method", "Redis/$1", "method", "(.*)")
              or label_replace(
                rate(coterie_limit_reached_total{limit=~"client_connections|client_handshakes"}[5m]),
                "result", "overloaded", "", ""
              )
            )
        - record: coterie:node:batch_keys:rate5m
          expr: |
            sum by (job, namespace, cluster, instance, result) (
              coterie_batch_keys_total / 300 > rate(coterie_batch_keys_total[5m])
                and on (job, namespace, cluster, instance) coterie_uptime_seconds < 300
              or rate(coterie_batch_keys_total[5m])
            )

        # Each of these rules adds the cluster's identity to a series, or keeps the series as it is.
        # The first two take the best view of any node, so one isolated or restarting node does not count.
        - record: coterie:cluster:has_quorum
          expr: |
            max by (job, namespace, cluster, cluster_name, cluster_fingerprint) (
              coterie:node:has_quorum
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) coterie:node:has_quorum
            )
        - record: coterie:cluster:peer_reachable
          expr: |
            max by (job, namespace, cluster, cluster_name, cluster_fingerprint, peer, peer_id) (
              coterie_peer_reachable
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) coterie_peer_reachable
            )
        - record: coterie:cluster:requests:rate5m
          expr: |
            sum by (job, namespace, cluster, cluster_name, cluster_fingerprint, result) (
              coterie:node:requests:rate5m
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) coterie:node:requests:rate5m
            )
        - record: coterie:cluster:batch_keys:rate5m
          expr: |
            sum by (job, namespace, cluster, cluster_name, cluster_fingerprint, result) (
              coterie:node:batch_keys:rate5m
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) coterie:node:batch_keys:rate5m
            )

        # A cluster is fine if any of its nodes has a quorum. The first part also fires if no node answers.
        # The second is for clusters that are known only by their target labels.
        - alert: CoterieQuorumLost
          expr: |
            group without (instance) (coterie:node:info{cluster_fingerprint!=""})
              unless coterie:cluster:has_quorum == 1
            or on (job, namespace, cluster) coterie:cluster:has_quorum{cluster_name=""}
              unless on (job, namespace, cluster) coterie:cluster:has_quorum == 1
          for: 30s
          labels: {severity: critical}
          annotations:
            summary: The cluster {{ $labels.cluster_name }} has lost its quorum.
            description: Every node reports unavailable partitions, or no node can be scraped. Run `coterie status` to see which nodes are down, cut off, rebuilding or full.
        # A peer is fine if its cluster reaches its name, or if any node reaches its ID.
        - alert: CoteriePeerUnreachable
          expr: |
            max without (peer_id) (
              coterie:cluster:peer_reachable == 0
              unless ignoring (peer_id) coterie:cluster:peer_reachable == 1
              unless on (job, namespace, cluster, peer_id) coterie:cluster:peer_reachable{peer_id!=""} == 1
            )
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: No other node can reach {{ $labels.peer }}.
            description: With a replication factor of 3, a second failure leaves some keys without a quorum.
        - alert: CoterieNotReady
          expr: coterie_ready == 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} is not ready."
            description: The /readyz endpoint of the node gives the reason.
        - alert: CoterieWaitingForWitness
          expr: coterie_waiting_for_witness == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} cannot tell whether its disk was rolled back."
            description: It does not count toward quorums. Start a member that `coterie status` names, or run `coterie accept-rollback`.
        - alert: CoterieRolledBack
          expr: coterie_rollback_unaccepted == 1
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} has served from a rolled-back disk."
            description: Acknowledged writes may be lost. Check your data, and then run `coterie accept-rollback`.
        - alert: CoterieNotScraped
          expr: |
            up{job=~"coterie.*"} == 0
            or up == 0 and on (job, namespace, cluster, instance) coterie:node:info
            or group by (job, namespace, cluster) (coterie:node:info)
              unless on (job, namespace, cluster) (up and on (job, namespace, cluster, instance) coterie:node:info)
            or absent(up{job="coterie"}) unless on () (up{job=~"coterie.*"} or coterie:node:info)
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: A node cannot be scraped, or no nodes were discovered.
            description: The node is down, or a NetworkPolicy blocks Prometheus from its admin port.
        - alert: CoterieStuck
          expr: coterie_stuck == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: An event loop or the disk of {{ $labels.instance }} is stuck.
            description: The /healthz endpoint of the node names the stuck component.
        # increase() misses what a process counted before its first scrape, such as damage that it finds
        # at startup. The second half of this rule, and of those like it, covers that.
        - alert: CoterieRecordsDamaged
          expr: |
            increase(coterie_records_lost_total[1h]) > 0
            or coterie_records_lost_total > 0 and coterie_uptime_seconds < 3600
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.instance }} returned corrupt data.
            description: The node rebuilds the records from other replicas. Replace the disk, because it is likely to fail again.
        - alert: CoterieDiskUnreadable
          expr: |
            increase(coterie_store_reads_failed_total[1h]) > 0
            or coterie_store_reads_failed_total > 0 and coterie_uptime_seconds < 3600
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} has disk read errors."
            description: Other replicas serve its data. When all other nodes are healthy, delete its volume so that it is rebuilt from them.
        - alert: CoterieDiskFull
          expr: |
            coterie_store_free_bytes < 2e9
            or increase(coterie_commits_refused_total[5m]) > 0
            or coterie_commits_refused_total > 0 and coterie_uptime_seconds < 300
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.instance }} is nearly full.
            description: Below storage.min_free, the node rejects writes but still serves reads and deletes. Free space, enlarge the volume, add nodes, or lower its weight.
        - alert: CoterieNoDiskHeadroom
          expr: coterie_store_headroom_needed_bytes > coterie_store_free_bytes
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has no room for its share of a failed node's data."
            description: The cluster could not replace a failed node. Add nodes, enlarge the volumes, or delete data.
        - alert: CoterieHealingBlocked
          expr: |
            coterie_healing_state{state="blocked"} == 1
            unless on (job, namespace, cluster, instance) coterie_healing_hold_seconds > 0
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: The guard {{ $labels.guard }} has kept the cluster from replacing a dead member for 30 minutes.
            description: Run `coterie status` to see how to unblock it.
        - alert: CoterieMemberRemoved
          expr: max by (job, namespace, cluster) (coterie_healing_removed_members) > 0
          labels: {severity: warning}
          annotations:
            summary: Healing has removed a member that was down.
            description: "`coterie status` names it. Start it, or run `coterie heal --resume` to accept that it is gone."
        - alert: CoterieLateWritesRefused
          expr: coterie_healing_refused_writes > 0
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} could not deliver some writes from before its removal."
            description: It keeps them in a backup, which `coterie status` names. Restore it if you need them, and then delete it.
        - alert: CoterieSpaceNotReclaimed
          expr: coterie_store_unreclaimable_bytes > 64 * 1024 * 1024
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} cannot reclaim the disk space of deleted data."
            description: Search its log for `cannot reclaim disk space`. Usually another program has filled the volume.
        - alert: CoterieCertificateExpiryImminent
          expr: coterie_certificate_expiry_timestamp_seconds - time() < 3 * 86400
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 3 days, or has expired.
            description: Clients and other nodes reject an expired certificate. Renew it, or rotate the CA, now.
        - alert: CoterieCertificateExpiresSoon
          expr: coterie_certificate_expiry_timestamp_seconds - time() < 21 * 86400
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 21 days.
            description: Run `coterie security renew` for a node certificate, or `coterie security rotate-ca` for the CA.
        - alert: CoterieSecurityReloadFailing
          expr: coterie_security_reload_failing == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has rejected a changed security file ({{ $labels.part }})."
            description: The previous version stays in effect, and the node could not restart with this file. Its log gives the reason.
        - alert: CoterieSecurityPermissive
          expr: coterie_security_mode{mode="permissive"} == 1
          for: 1d
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has been in permissive mode for a day."
            description: Callers without credentials have full access. Set security.mode to enforced once every client has credentials.
        - alert: CoterieHintsDoNotDrain
          expr: |
            coterie_hints_held > 0
            unless on (job, namespace, cluster, instance) max without (peer_id) (coterie_peer_reachable) == 0
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} holds hints although it reaches every node."
            description: Hinted handoff should finish within minutes. Run `coterie hints` to see the target nodes.
        - alert: CoterieHintsOld
          expr: coterie_hints_age_max_seconds > 3600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} holds a hint that is more than an hour old."
            description: One replica lacks the write until the hint is delivered. Run `coterie hints` to see the target nodes.
        - alert: CoterieRebuildStuck
          expr: |
            coterie_partitions_rebuilding > 0
            and increase(coterie_partitions_rebuilt_total[30m]) == 0
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: The rebuild of {{ $labels.instance }} is making no progress.
            description: The metric coterie_rebuilding_waits_for names the nodes that it is waiting for.
        - alert: CoterieChangeStuck
          expr: |
            max by (job, namespace, cluster, cluster_name, cluster_fingerprint, peer, stage) (
              coterie_change_waits_for_seconds
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) coterie_change_waits_for_seconds
            ) > 1800
            and ignoring (peer, stage) max by (job, namespace, cluster, cluster_name, cluster_fingerprint) (
              changes(coterie_change_left{what="partitions"}[30m])
              * on (job, namespace, cluster, instance) group_left (cluster_name, cluster_fingerprint) coterie:node:info
              or on (job, namespace, cluster, instance) changes(coterie_change_left{what="partitions"}[30m])
            ) == 0
          labels: {severity: warning}
          annotations:
            summary: A ring change has waited for {{ $labels.peer }} for 30 minutes.
            description: No partition was transferred in that time. Run `coterie status` to see how to unblock it.
        # Two ratios, because the keys of successful batches would hide the batches that were refused.
        # A single burst stays in the window for less than five minutes, so `for` must be shorter.
        - alert: CoterieRequestsFail
          expr: |
            sum without (result) (coterie:cluster:requests:rate5m{result=~"overloaded|unavailable|internal"})
              / sum without (result) (coterie:cluster:requests:rate5m) > 0.001
            or sum without (result) (coterie:cluster:batch_keys:rate5m{result=~"overloaded|unavailable|internal"})
              / sum without (result) (coterie:cluster:batch_keys:rate5m) > 0.001
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: More than 0.1% of requests are failing.
            description: The metrics coterie_requests_total, coterie_group_requests_total, coterie_register_requests_total, coterie_redis_commands_total and coterie_batch_keys_total give the cause, and coterie_limit_reached_total names the limits that were reached.
        - alert: CoterieCommitsSlow
          expr: histogram_quantile(0.99, rate(coterie_commit_duration_seconds_bucket[5m])) > 0.1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The disk of {{ $labels.instance }} is slow.
            description: The p99 commit latency exceeds 100 ms. Every write waits for a commit before it is acknowledged.
        - alert: CoterieHintsFull
          expr: |
            coterie_hints_held_bytes / coterie_hints_max_bytes > 0.8
            or increase(coterie_hints_refused_total{reason="full"}[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} is running out of space for hints."
            description: Above hints.max_bytes, the node rejects hints. A write that then reaches too few replicas fails with HINTS_FULL.
        - alert: CoterieRebuilds
          expr: coterie_partitions_rebuilding > 0
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has been rebuilding for an hour."
            description: Partitions that are being rebuilt do not count toward read quorums. Run `coterie status` to see the progress.
        - alert: CoterieRecordsRefused
          expr: |
            increase(coterie_records_refused_total[1h]) > 0
            or coterie_records_refused_total > 0 and coterie_uptime_seconds < 3600
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} is rejecting corrupt records from another node."
            description: Its log names the sender. Check the sender's memory and the network between the two nodes.
        - alert: CoterieTreesRebuilt
          expr: |
            increase(coterie_trees_rebuilt_total[1d]) > 0
            or coterie_trees_rebuilt_total > 0 and coterie_uptime_seconds < 86400
          labels: {severity: warning}
          annotations:
            summary: A Merkle tree on {{ $labels.instance }} did not match the data on disk.
            description: Records were corrupted, or another program changed the data files.
        - alert: CoterieUnverified
          expr: |
            min_over_time(coterie_partitions_unverified[7d]) > 0
            and delta(coterie_partitions_unverified[7d]) >= 0
            and coterie_uptime_seconds > 604800
          labels: {severity: warning}
          annotations:
            summary: Scrubbing on {{ $labels.instance }} is not keeping up.
            description: The number of unverified partitions has not fallen in a week. Consider raising scrub.bytes_per_second.
        - alert: CoterieClockSkew
          expr: coterie_clock_skew_seconds > coterie_clock_max_skew_seconds
          for: 30s
          labels: {severity: warning}
          annotations:
            summary: The clock of {{ $labels.instance }} differs from a majority of members by more than clock.max_skew.
            description: Check time synchronization on its host. TTLs change if a majority of clocks is wrong.
        - alert: CoterieMemberSlow
          expr: max by (job, namespace, cluster, member) (coterie_member_slow) == 1
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.member }} responds much more slowly than the other members.'
            description: Requests avoid it, but would depend on it if another node failed. Check its disk, network and CPU.
        - alert: CoterieMachineOverloaded
          expr: |
            increase(coterie_gossip_stalls_total[10m]) > 0
            or coterie_gossip_stalls_total > 0 and coterie_uptime_seconds < 600
          labels: {severity: warning}
          annotations:
            summary: Gossip on {{ $labels.instance }} stalled for more than a second.
            description: The machine is overloaded, and other nodes may mark this node as down.
        - alert: CoterieCollectionStuck
          expr: coterie_collection_round_age_max_seconds > 86400
          labels: {severity: warning}
          annotations:
            summary: Tombstone GC on {{ $labels.instance }} has been blocked for a day.
            description: A member is unreachable, or hints for a member are pending. The log names it. No data is lost while GC waits.
    # These series come from kube-state-metrics, and exist only with the Kubernetes backup component.
    - name: coterie-backup
      rules:
        # A day between backups, and two hours for one that takes longer than the one before.
        - alert: CoterieBackupMissed
          expr: |
            time() - (
              max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{cronjob=~".*coterie.*-backup"})
              or max by (namespace, cronjob) (kube_cronjob_created{cronjob=~".*coterie.*-backup"})
            ) > 26 * 3600
          labels: {severity: warning}
          annotations:
            summary: No backup has succeeded in the namespace {{ $labels.namespace }} for 26 hours.
            description: Check whether the CronJob {{ $labels.cronjob }} is suspended, and read the logs of its Jobs.
