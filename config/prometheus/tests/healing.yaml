# Each alert fires in the namespace `bad` only.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: CoterieNoDiskHeadroom
    interval: 1m
    input_series:
      - series: 'coterie_store_headroom_needed_bytes{namespace="bad", instance="n0"}'
        values: 30e9x40
      - series: 'coterie_store_free_bytes{namespace="bad", instance="n0"}'
        values: 20e9x40
      - series: 'coterie_store_headroom_needed_bytes{namespace="good", instance="n0"}'
        values: 30e9x40
      - series: 'coterie_store_free_bytes{namespace="good", instance="n0"}'
        values: 20e9x10 40e9x30
    promql_expr_test:
      - eval_time: 10m
        expr: ALERTS{alertstate="firing", alertname="CoterieNoDiskHeadroom"}
        exp_samples: []
      - eval_time: 35m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieNoDiskHeadroom"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNoDiskHeadroom", namespace="bad"}'}

  - name: CoterieHealingBlocked ignores a hold
    interval: 1m
    input_series:
      - series: 'coterie_healing_state{namespace="bad", instance="n0", state="blocked", guard="disk"}'
        values: 1x40
      - series: 'coterie_healing_hold_seconds{namespace="bad", instance="n0"}'
        values: 0x40
      - series: 'coterie_healing_state{namespace="held", instance="n0", state="blocked", guard="hold"}'
        values: 1x40
      - series: 'coterie_healing_hold_seconds{namespace="held", instance="n0"}'
        values: 7200-60x40
      - series: 'coterie_healing_state{namespace="good", instance="n0", state="copying"}'
        values: 1x40
    promql_expr_test:
      - eval_time: 25m
        expr: ALERTS{alertstate="firing", alertname="CoterieHealingBlocked"}
        exp_samples: []
      - eval_time: 35m
        expr: group by (alertname, namespace, guard) (ALERTS{alertstate="firing", alertname=~"CoterieHealingBlocked"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieHealingBlocked", namespace="bad", guard="disk"}'}

  - name: CoterieLateWritesRefused
    interval: 1m
    input_series:
      - series: 'coterie_healing_refused_writes{namespace="bad", instance="n0"}'
        values: 0 3x10
      - series: 'coterie_healing_refused_writes{namespace="good", instance="n0"}'
        values: 3 0x10
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieLateWritesRefused"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieLateWritesRefused", namespace="bad"}'}

  - name: CoterieMemberRemoved
    interval: 1m
    input_series:
      - series: 'coterie_healing_removed_members{namespace="bad", instance="n0"}'
        values: 0 1x10
      - series: 'coterie_healing_removed_members{namespace="good", instance="n0"}'
        values: 1 0x10
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieMemberRemoved"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieMemberRemoved", namespace="bad"}'}
