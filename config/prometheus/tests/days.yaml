# Alerts about one node that take days to fire. In each test, the alert must fire for the node in
# the namespace `bad`, and stay silent for the node of the same name in `good`.
rule_files: [../alerts.yaml]
evaluation_interval: 1h
tests:
  - name: CoterieSecurityPermissive
    interval: 1h
    input_series:
      - series: 'coterie_security_mode{namespace="bad", instance="n0", mode="permissive"}'
        values: 1x25
      - series: 'coterie_security_mode{namespace="good", instance="n0", mode="permissive"}'
        values: 1x20
      - series: 'coterie_security_mode{namespace="good", instance="n0", mode="enforced"}'
        values: _x21 1x25
    promql_expr_test:
      - eval_time: 23h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSecurityPermissive"})
        exp_samples: []
      - eval_time: 24h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSecurityPermissive"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieSecurityPermissive", namespace="bad"}'}

  - name: CoterieTreesRebuilt
    interval: 1h
    input_series:
      - series: 'coterie_trees_rebuilt_total{namespace="bad", instance="n0"}'
        values: 0 1x30
      - series: 'coterie_trees_rebuilt_total{namespace="good", instance="n0"}'
        values: 2x30
    promql_expr_test:
      - eval_time: 0h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieTreesRebuilt"})
        exp_samples: []
      - eval_time: 1h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieTreesRebuilt"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieTreesRebuilt", namespace="bad"}'}
      - eval_time: 26h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieTreesRebuilt"})
        exp_samples: []

  - name: CoterieTreesRebuilt sees a rebuild before the first scrape
    interval: 1h
    input_series:
      - series: 'coterie_trees_rebuilt_total{namespace="bad", instance="n0"}'
        values: 1x30
      - series: 'coterie_trees_rebuilt_total{namespace="good", instance="n0"}'
        values: 0x30
      - series: 'coterie_uptime_seconds{namespace="bad", instance="n0"}'
        values: 10+3600x30
      - series: 'coterie_uptime_seconds{namespace="good", instance="n0"}'
        values: 10+3600x30
    promql_expr_test:
      - eval_time: 0h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieTreesRebuilt"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieTreesRebuilt", namespace="bad"}'}
      - eval_time: 25h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieTreesRebuilt"})
        exp_samples: []

  - name: CoterieUnverified
    interval: 1h
    input_series:
      - series: 'coterie_partitions_unverified{namespace="bad", instance="n0"}'
        values: 500x170
      - series: 'coterie_partitions_unverified{namespace="good", instance="n0"}'
        values: 500-1x170
      - series: 'coterie_uptime_seconds{namespace="bad", instance="n0"}'
        values: 0+3600x170
      - series: 'coterie_uptime_seconds{namespace="good", instance="n0"}'
        values: 0+3600x170
    promql_expr_test:
      - eval_time: 168h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieUnverified"})
        exp_samples: []
      - eval_time: 169h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieUnverified"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieUnverified", namespace="bad"}'}
