# Series that were dropped by relabeling, and counts from before the first scrape.
rule_files: [../alerts.yaml]
evaluation_interval: 15s
tests:
  - name: cluster alerts need no identity series
    interval: 15s
    input_series:
      - series: 'coterie_peer_reachable{instance="n0", namespace="x", peer="n2"}'
        values: 0x124
      - series: 'coterie_partitions_unavailable{instance="n0", namespace="x"}'
        values: 9x124
      - series: 'coterie_requests_total{instance="n0", namespace="x", result="overloaded"}'
        values: 0+100x124
      - series: 'coterie_hints_held{instance="n1", namespace="x"}'
        values: 5x124
      - series: 'coterie_change_waits_for_seconds{instance="n0", namespace="x", peer="n2", stage="sync"}'
        values: 0+15x124
      - series: 'coterie_change_left{instance="n0", namespace="x", what="partitions"}'
        values: 9x124
      - series: 'coterie_batch_keys_total{instance="n0", namespace="y", result="internal"}'
        values: 0+100x124
    promql_expr_test:
      - eval_time: 31m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieQuorumLost|CoteriePeerUnreachable|CoterieRequestsFail|CoterieHintsDoNotDrain|CoterieChangeStuck"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieQuorumLost", namespace="x"}'}
          - {value: 1, labels: '{alertname="CoteriePeerUnreachable", namespace="x"}'}
          - {value: 1, labels: '{alertname="CoterieRequestsFail", namespace="x"}'}
          - {value: 1, labels: '{alertname="CoterieHintsDoNotDrain", namespace="x"}'}
          - {value: 1, labels: '{alertname="CoterieChangeStuck", namespace="x"}'}
          - {value: 1, labels: '{alertname="CoterieRequestsFail", namespace="y"}'}

  - name: gossip stalls before the first scrape
    interval: 15s
    input_series:
      - series: 'coterie_uptime_seconds{instance="n0"}'
        values: 10+15x48
      - series: 'coterie_gossip_stalls_total{instance="n0"}'
        values: 1x48
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"CoterieMachineOverloaded"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieMachineOverloaded", instance="n0"}'}
      - eval_time: 11m
        expr: group by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"CoterieMachineOverloaded"})
        exp_samples: []

  - name: requests fail before the first scrape
    interval: 15s
    input_series:
      - series: 'coterie_uptime_seconds{instance="n0"}'
        values: 10+15x48
      - series: 'coterie_requests_total{instance="n0", result="overloaded"}'
        values: 15000x48
      - series: 'coterie_requests_total{instance="n0", result="ok"}'
        values: 100+100x48
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_name) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail"}'}
      - eval_time: 6m
        expr: group by (alertname, cluster_name) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []

  - name: keys in batches fail before the first scrape
    interval: 15s
    input_series:
      - series: 'coterie_uptime_seconds{instance="n0"}'
        values: 10+15x48
      - series: 'coterie_batch_keys_total{instance="n0", result="overloaded"}'
        values: 15000x48
      - series: 'coterie_batch_keys_total{instance="n0", result="ok"}'
        values: 100+100x48
    promql_expr_test:
      - eval_time: 3m
        expr: group by (alertname, cluster_name) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRequestsFail"}'}
      - eval_time: 6m
        expr: group by (alertname, cluster_name) (ALERTS{alertstate="firing", alertname=~"CoterieRequestsFail"})
        exp_samples: []
