# Alerts that combine nodes. Unless a test says otherwise, the clusters have the same name and the
# same target labels, and differ only in their fingerprints.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: CoteriePeerUnreachable tells apart two clusters in one job
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x6
      - series: 'coterie_peer_reachable{instance="a0", peer="n2"}'
        values: 0x6
      - series: 'coterie_peer_reachable{instance="b0", peer="n2"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoteriePeerUnreachable", cluster_fingerprint="a"}'}

  - name: CoteriePeerUnreachable tells apart copies of a cluster by namespace
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{namespace="x", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_cluster_info{namespace="y", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_peer_reachable{namespace="x", instance="n0", peer="n2"}'
        values: 0x6
      - series: 'coterie_peer_reachable{namespace="y", instance="n0", peer="n2"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoteriePeerUnreachable", namespace="x"}'}

  - name: CoteriePeerUnreachable tells apart copies of a cluster by job
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{job="x", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_cluster_info{job="y", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_peer_reachable{job="x", instance="n0", peer="n2"}'
        values: 0x6
      - series: 'coterie_peer_reachable{job="y", instance="n0", peer="n2"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, job) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoteriePeerUnreachable", job="x"}'}

  - name: CoteriePeerUnreachable tells apart copies of a cluster by cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{cluster="x", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_cluster_info{cluster="y", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_peer_reachable{cluster="x", instance="n0", peer="n2"}'
        values: 0x6
      - series: 'coterie_peer_reachable{cluster="y", instance="n0", peer="n2"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoteriePeerUnreachable", cluster="x"}'}

  - name: CoteriePeerUnreachable is silent while one node reaches the peer
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_cluster_info{instance="a1", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6
      - series: 'coterie_peer_reachable{instance="a0", peer="n2"}'
        values: 0x6
      - series: 'coterie_peer_reachable{instance="a1", peer="n2"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 6m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoteriePeerUnreachable"})
        exp_samples: []

  - name: CoterieHintsDoNotDrain ignores a dead node of another cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x31
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x31
      - series: 'coterie_hints_held{instance="a0"}'
        values: 5x31
      - series: 'coterie_hints_held{instance="b0"}'
        values: 5x31
      - series: 'coterie_peer_reachable{instance="a0", peer="n2"}'
        values: 1x31
      - series: 'coterie_peer_reachable{instance="b0", peer="n2"}'
        values: 0x31
    promql_expr_test:
      - eval_time: 29m
        expr: group by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"CoterieHintsDoNotDrain"})
        exp_samples: []
      - eval_time: 30m
        expr: group by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"CoterieHintsDoNotDrain"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieHintsDoNotDrain", instance="a0"}'}

  - name: CoterieChangeStuck ignores the progress of another cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x31
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x31
      - series: 'coterie_change_waits_for_seconds{instance="a0", peer="n2", stage="sync"}'
        values: 0+60x31
      - series: 'coterie_change_waits_for_seconds{instance="b0", peer="n2", stage="sync"}'
        values: 0+60x31
      - series: 'coterie_change_left{instance="a0", what="partitions"}'
        values: 90x31
      - series: 'coterie_change_left{instance="b0", what="partitions"}'
        values: 90-1x31
    promql_expr_test:
      - eval_time: 30m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieChangeStuck"})
        exp_samples: []
      - eval_time: 31m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieChangeStuck"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieChangeStuck", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees a first burst of overloaded requests beside a busy cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x12
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x12
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+1000x12
      - series: 'coterie_requests_total{instance="a0", result="overloaded"}'
        values: 0x3 50x8
      - series: 'coterie_requests_total{instance="b0", result="ok"}'
        values: 0+9000000x12
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []
      - eval_time: 6m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}
      - eval_time: 10m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []

  - name: CoterieRequestsFail sees a first burst of unavailable requests beside a busy cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x12
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x12
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+1000x12
      - series: 'coterie_requests_total{instance="a0", result="unavailable"}'
        values: 0x3 50x8
      - series: 'coterie_requests_total{instance="b0", result="ok"}'
        values: 0+9000000x12
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []
      - eval_time: 6m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}
      - eval_time: 10m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []

  - name: CoterieRequestsFail sees a first burst of internal requests beside a busy cluster
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x12
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x12
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+1000x12
      - series: 'coterie_requests_total{instance="a0", result="internal"}'
        values: 0x3 50x8
      - series: 'coterie_requests_total{instance="b0", result="ok"}'
        values: 0+9000000x12
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []
      - eval_time: 6m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}
      - eval_time: 10m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []

  - name: CoterieRequestsFail sees keys that fail in successful batches
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x5
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+10x5
      - series: 'coterie_batch_keys_total{instance="a0", result="ok"}'
        values: 0+900x5
      - series: 'coterie_batch_keys_total{instance="a0", result="overloaded"}'
        values: 0+100x5
      - series: 'coterie_batch_keys_total{instance="b0", result="ok"}'
        values: 0+9000000x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees register requests beside ordinary ones of the same method
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_requests_total{instance="a0", method="Get", result="ok"}'
        values: 0+100x5
      - series: 'coterie_requests_total{instance="a0", method="Get", result="unavailable"}'
        values: 0x5
      - series: 'coterie_register_requests_total{instance="a0", method="Get", result="unavailable"}'
        values: 0+1x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees group requests beside ordinary ones of the same method
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_requests_total{instance="a0", method="Get", result="ok"}'
        values: 0+100x5
      - series: 'coterie_requests_total{instance="a0", method="Get", result="unavailable"}'
        values: 0x5
      - series: 'coterie_group_requests_total{instance="a0", method="Get", result="unavailable"}'
        values: 0+1x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees failed Redis commands, but not the mistakes of Redis clients
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x5
      - series: 'coterie_redis_commands_total{instance="a0", method="set", result="ok"}'
        values: 0+100x5
      - series: 'coterie_redis_commands_total{instance="a0", method="set", result="unavailable"}'
        values: 0+1x5
      - series: 'coterie_redis_commands_total{instance="b0", method="set", result="ok"}'
        values: 0+10000x5
      - series: 'coterie_redis_commands_total{instance="b0", method="set", result="unavailable"}'
        values: 0+1x5
      - series: 'coterie_redis_commands_total{instance="b0", method="incr", result="client_error"}'
        values: 0+100x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees refused batches among large ones
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x5
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+100x5
      - series: 'coterie_requests_total{instance="a0", result="overloaded"}'
        values: 0+1x5
      - series: 'coterie_batch_keys_total{instance="a0", result="ok"}'
        values: 0+100000x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail sees refused connections, and no other limit
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x5
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x5
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+1000x5
      - series: 'coterie_limit_reached_total{instance="a0", limit="client_connections"}'
        values: 0+10x5
      - series: 'coterie_requests_total{instance="b0", result="ok"}'
        values: 0+1000x5
      - series: 'coterie_limit_reached_total{instance="b0", limit="request_size"}'
        values: 0+10x5
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail", cluster_fingerprint="a"}'}

  - name: CoterieRequestsFail ignores client errors and rare failures
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x8
      - series: 'coterie_requests_total{instance="a0", result="ok"}'
        values: 0+10000x8
      - series: 'coterie_requests_total{instance="a0", result="client_error"}'
        values: 0+500x8
      - series: 'coterie_requests_total{instance="a0", result="cancelled"}'
        values: 0+500x8
      - series: 'coterie_requests_total{instance="a0", result="unavailable"}'
        values: 0+5x8
      - series: 'coterie_batch_keys_total{instance="a0", result="ok"}'
        values: 0+10x8
      - series: 'coterie_batch_keys_total{instance="a0", result="client_error"}'
        values: 0+500x8
    promql_expr_test:
      - eval_time: 8m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []

  - name: CoterieNotScraped sees a node that never answered
    interval: 1m
    input_series:
      - series: 'up{job="coterie-b", instance="n0"}'
        values: 0x6
      - series: 'up{job="coterie-a", instance="n0"}'
        values: 0x3 1x3
      - series: 'up{job="web", instance="n0"}'
        values: 0x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNotScraped", job="coterie-b", instance="n0"}'}

  - name: CoterieNotScraped sees a known node in a job of any name
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{job="db", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x6 stale
      - series: 'up{job="db", instance="n0"}'
        values: 1x6 0x6
    promql_expr_test:
      - eval_time: 6m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples: []
      - eval_time: 12m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNotScraped", job="db", instance="n0"}'}

  - name: CoterieNotScraped sees a namespace that lost all of its targets
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{job="coterie", namespace="x", instance="n0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1 stale
      - series: 'up{job="coterie", namespace="x", instance="n0"}'
        values: 1 stale
      - series: 'coterie_cluster_info{job="coterie", namespace="y", instance="n0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x6
      - series: 'up{job="coterie", namespace="y", instance="n0"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples: []
      - eval_time: 6m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNotScraped", job="coterie", namespace="x"}'}

  - name: CoterieNotScraped sees that nothing was discovered
    interval: 1m
    input_series:
      - series: 'up{job="web", instance="n0"}'
        values: 1x6
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, job, namespace, instance) (ALERTS{alertstate="firing", alertname=~"CoterieNotScraped"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNotScraped", job="coterie"}'}

  - name: CoterieQuorumLost fires for as long as dead nodes are targets
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x3 stale
      - series: 'up{instance="a0"}'
        values: 1x3 0x70
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x70
      - series: 'coterie_partitions_unavailable{instance="b0"}'
        values: 0x70
      - series: 'up{instance="b0"}'
        values: 1x70
    promql_expr_test:
      - eval_time: 70m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}

  - name: CoterieQuorumLost fires for an hour after all targets disappear
    interval: 1m
    input_series:
      - series: 'coterie_cluster_info{instance="a0", cluster_name="c", cluster_fingerprint="a"}'
        values: 1x3 stale
      - series: 'coterie_partitions_unavailable{instance="a0"}'
        values: 0x3 stale
      - series: 'up{instance="a0"}'
        values: 1x3 stale
      - series: 'coterie_cluster_info{instance="b0", cluster_name="c", cluster_fingerprint="b"}'
        values: 1x65
      - series: 'coterie_partitions_unavailable{instance="b0"}'
        values: 0x65
      - series: 'up{instance="b0"}'
        values: 1x65
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}
      - eval_time: 62m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", cluster_fingerprint="a"}'}
      - eval_time: 64m
        expr: group by (alertname, cluster_fingerprint) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost"})
        exp_samples: []
