# CoterieQuorumLost, at the recommended scrape interval.
rule_files: [../alerts.yaml]
evaluation_interval: 15s
tests:
  # The first failed scrape is at 1m.
  - name: two of three nodes die, and then the third
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x9 stale
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x3 4096x5 stale
      - series: 'up{instance="a0"}'
        values: 1x9 0x9
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a1"}'
        values: 0x3 stale
      - series: 'up{instance="a1"}'
        values: 1x3 0x15
      - series: 'coterie_cluster_info{instance="a2", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a2"}'
        values: 0x3 stale
      - series: 'up{instance="a2"}'
        values: 1x3 0x15
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x20
      - series: 'coterie_partitions_unavailable{instance="b0"}'
        values: 0x20
      - series: 'up{instance="b0"}'
        values: 1x20
    promql_expr_test:
      - eval_time: 1m15s
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples: []
      - eval_time: 1m30s
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}
      - eval_time: 2m30s
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}

  - name: all nodes die at once
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x3 stale
      - series: 'up{instance="a0"}'
        values: 1x3 0x3
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a1"}'
        values: 0x3 stale
      - series: 'up{instance="a1"}'
        values: 1x3 0x3
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x6
      - series: 'coterie_partitions_unavailable{instance="b0"}'
        values: 0x6
      - series: 'up{instance="b0"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 1m15s
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples: []
      - eval_time: 1m30s
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}

  # A node that has just started reaches no peer yet.
  - name: a rolling restart is silent
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1 stale _x2 1x12
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0 stale _x2 4096 0x11
      - series: 'up{instance="a0"}'
        values: 1 0x2 1x12
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5 stale _x2 1x7
      - series: 'coterie_partitions_unavailable{instance="a1"}'
        values: 0x5 stale _x2 4096 0x6
      - series: 'up{instance="a1"}'
        values: 1x5 0x2 1x7
      - series: 'coterie_cluster_info{instance="a2", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x10 stale _x2 1x2
      - series: 'coterie_partitions_unavailable{instance="a2"}'
        values: 0x10 stale _x2 4096 0 0
      - series: 'up{instance="a2"}'
        values: 1x10 0x2 1x2
    promql_expr_test:
      - eval_time: 4m
        expr: count_over_time(ALERTS{alertname=~"CoterieQuorumLost"}[1h])
        exp_samples: []

  # The new node has no fingerprint until it has found the cluster.
  - name: a join is silent
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x16
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x16
      - series: 'up{instance="a0"}'
        values: 1x16
      - series: 'coterie_cluster_info{instance="a3", cluster_name="c"}'
        values: 1x7 stale
      - series: 'coterie_cluster_info{instance="a3", cluster_name="c", cluster_fingerprint="a"}'
        values: _x8 1x8
      - series: 'coterie_partitions_unavailable{instance="a3"}'
        values: _x8 4096 0x7
      - series: 'up{instance="a3"}'
        values: 1x16
    promql_expr_test:
      - eval_time: 4m
        expr: count_over_time(ALERTS{alertname=~"CoterieQuorumLost"}[1h])
        exp_samples: []

  - name: one isolated node is silent
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x16
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x16
      - series: 'up{instance="a0"}'
        values: 1x16
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x16
      - series: 'coterie_partitions_unavailable{instance="a1"}'
        values: 4096x16
      - series: 'up{instance="a1"}'
        values: 1x16
    promql_expr_test:
      - eval_time: 4m
        expr: count_over_time(ALERTS{alertname=~"CoterieQuorumLost"}[1h])
        exp_samples: []

  - name: a new cluster at the same addresses replaces the old one
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="b"}'
        values: _x4 1x12
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x16
      - series: 'up{instance="a0"}'
        values: 1x16
    promql_expr_test:
      - eval_time: 4m
        expr: count_over_time(ALERTS{alertname=~"CoterieQuorumLost"}[1h])
        exp_samples: []

  # In cluster a, both nodes see that a1 misses a quorum. In cluster b, only the isolated b1 does.
  - name: unavailable partitions fire the alert although one node reaches a quorum
    interval: 15s
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x9
      - series: 'coterie_partitions_without_quorum{instance="a0"}'
        values: 0x9
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 64x9
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x9
      - series: 'coterie_partitions_without_quorum{instance="a1"}'
        values: 64x9
      - series: 'coterie_partitions_unavailable{instance="a1"}'
        values: 64x9
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x9
      - series: 'coterie_partitions_without_quorum{instance="b0"}'
        values: 0x9
      - series: 'coterie_partitions_unavailable{instance="b0"}'
        values: 0x9
      - series: 'coterie_cluster_info{instance="b1", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x9
      - series: 'coterie_partitions_without_quorum{instance="b1"}'
        values: 4096x9
      - series: 'coterie_partitions_unavailable{instance="b1"}'
        values: 4096x9
    promql_expr_test:
      - eval_time: 1m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}
