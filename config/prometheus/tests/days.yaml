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

  - name: CoterieMembershipChangesRunOut
    interval: 1h
    input_series:
      - series: 'coterie_membership_changes{namespace="bad", instance="n0"}'
        values: 2047 2048
      - series: 'coterie_membership_changes{namespace="good", instance="n0"}'
        values: 2047 2047
      - series: 'coterie_membership_changes_max{namespace="bad", instance="n0"}'
        values: 4096 4096
      - series: 'coterie_membership_changes_max{namespace="good", instance="n0"}'
        values: 4096 4096
      - series: 'coterie_membership_changes{namespace="unlimited", instance="n0"}'
        values: 10000 10000
      - series: 'coterie_membership_changes_max{namespace="unlimited", instance="n0"}'
        values: 9007199254740992 9007199254740992
    promql_expr_test:
      - eval_time: 1h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieMembershipChangesRunOut"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieMembershipChangesRunOut", namespace="bad"}'}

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
