# Alerts about one node. In each test, the alert must fire for the node in the namespace `bad`, and
# stay silent for the node of the same name in `good`.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: CoterieNotReady
    interval: 1m
    input_series:
      - series: 'coterie_ready{namespace="bad", instance="n0"}'
        values: 0x10
      - series: 'coterie_ready{namespace="good", instance="n0"}'
        values: 0x3 1x10
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieNotReady"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieNotReady"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieNotReady", namespace="bad"}'}

  - name: CoterieWaitingForWitness
    interval: 1m
    input_series:
      - series: 'coterie_waiting_for_witness{namespace="bad", instance="n0"}'
        values: 1x10
      - series: 'coterie_waiting_for_witness{namespace="good", instance="n0"}'
        values: 1x1 0x10
    promql_expr_test:
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieWaitingForWitness"})
        exp_samples: []
      - eval_time: 2m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieWaitingForWitness"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieWaitingForWitness", namespace="bad"}'}

  - name: CoterieRolledBack
    interval: 1m
    input_series:
      - series: 'coterie_rollback_unaccepted{namespace="bad", instance="n0"}'
        values: 0x1 1x120
      - series: 'coterie_rollback_unaccepted{namespace="good", instance="n0"}'
        values: 0x1 1x5 0x120
    promql_expr_test:
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieRolledBack"})
        exp_samples: []
      - eval_time: 2h
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieRolledBack"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieRolledBack", namespace="bad"}'}

  - name: CoterieStuck
    interval: 1m
    input_series:
      - series: 'coterie_stuck{namespace="bad", instance="n0"}'
        values: 1x5
      - series: 'coterie_stuck{namespace="good", instance="n0"}'
        values: 1 0x5
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieStuck"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieStuck"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieStuck", namespace="bad"}'}

  - name: CoterieDiskFull sees low free space
    interval: 1m
    input_series:
      - series: 'coterie_store_free_bytes{namespace="bad", instance="n0"}'
        values: 3e9 1e9
      - series: 'coterie_store_free_bytes{namespace="good", instance="n0"}'
        values: 3e9 3e9
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieDiskFull", namespace="bad"}'}

  - name: CoterieSpaceNotReclaimed ignores a failure that passes
    interval: 1m
    input_series:
      - series: 'coterie_store_unreclaimable_bytes{namespace="bad", instance="n0"}'
        values: 2e8x20
      - series: 'coterie_store_unreclaimable_bytes{namespace="good", instance="n0"}'
        values: 2e8x10 0x10
    promql_expr_test:
      - eval_time: 14m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSpaceNotReclaimed"})
        exp_samples: []
      - eval_time: 16m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSpaceNotReclaimed"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieSpaceNotReclaimed", namespace="bad"}'}

  - name: CoterieDiskFull sees refused commits
    interval: 1m
    input_series:
      - series: 'coterie_commits_refused_total{namespace="bad", instance="n0"}'
        values: 0 1x10
      - series: 'coterie_commits_refused_total{namespace="good", instance="n0"}'
        values: 4x10
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieDiskFull", namespace="bad"}'}
      - eval_time: 7m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples: []

  - name: CoterieDiskFull sees a refusal before the first scrape
    interval: 1m
    input_series:
      - series: 'coterie_commits_refused_total{namespace="bad", instance="n0"}'
        values: 1x10
      - series: 'coterie_commits_refused_total{namespace="good", instance="n0"}'
        values: 0x10
      - series: 'coterie_uptime_seconds{namespace="bad", instance="n0"}'
        values: 10+60x10
      - series: 'coterie_uptime_seconds{namespace="good", instance="n0"}'
        values: 10+60x10
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieDiskFull", namespace="bad"}'}
      - eval_time: 6m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieDiskFull"})
        exp_samples: []

  - name: CoterieCertificateExpiryImminent
    interval: 1m
    input_series:
      - series: 'coterie_certificate_expiry_timestamp_seconds{namespace="bad", instance="n0", certificate="node"}'
        values: 172800x6
      - series: 'coterie_certificate_expiry_timestamp_seconds{namespace="good", instance="n0", certificate="node"}'
        values: 345600x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCertificateExpiryImminent"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCertificateExpiryImminent"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieCertificateExpiryImminent", namespace="bad"}'}

  - name: CoterieCertificateExpiresSoon
    interval: 1m
    input_series:
      - series: 'coterie_certificate_expiry_timestamp_seconds{namespace="bad", instance="n0", certificate="ca"}'
        values: 1728000x6
      - series: 'coterie_certificate_expiry_timestamp_seconds{namespace="good", instance="n0", certificate="ca"}'
        values: 1900800x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCertificateExpiresSoon"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCertificateExpiresSoon"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieCertificateExpiresSoon", namespace="bad"}'}

  - name: CoterieSecurityReloadFailing
    interval: 1m
    input_series:
      - series: 'coterie_security_reload_failing{namespace="bad", instance="n0", part="tls"}'
        values: 1x6
      - series: 'coterie_security_reload_failing{namespace="good", instance="n0", part="tls"}'
        values: 1 1 0x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSecurityReloadFailing"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieSecurityReloadFailing"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieSecurityReloadFailing", namespace="bad"}'}

  - name: CoterieHintsOld
    interval: 1m
    input_series:
      - series: 'coterie_hints_age_max_seconds{namespace="bad", instance="n0"}'
        values: 3601+60x6
      - series: 'coterie_hints_age_max_seconds{namespace="good", instance="n0"}'
        values: 3601 0x6
    promql_expr_test:
      - eval_time: 4m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsOld"})
        exp_samples: []
      - eval_time: 5m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsOld"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieHintsOld", namespace="bad"}'}

  - name: CoterieCommitsSlow
    interval: 1m
    input_series:
      - series: 'coterie_commit_duration_seconds_bucket{namespace="bad", instance="n0", le="0.1"}'
        values: 0+9x12
      - series: 'coterie_commit_duration_seconds_bucket{namespace="good", instance="n0", le="0.1"}'
        values: 0+9000x12
      - series: 'coterie_commit_duration_seconds_bucket{namespace="bad", instance="n0", le="0.25"}'
        values: 0+10x12
      - series: 'coterie_commit_duration_seconds_bucket{namespace="good", instance="n0", le="0.25"}'
        values: 0+9000x12
      - series: 'coterie_commit_duration_seconds_bucket{namespace="bad", instance="n0", le="+Inf"}'
        values: 0+10x12
      - series: 'coterie_commit_duration_seconds_bucket{namespace="good", instance="n0", le="+Inf"}'
        values: 0+9000x12
    promql_expr_test:
      - eval_time: 10m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCommitsSlow"})
        exp_samples: []
      - eval_time: 11m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCommitsSlow"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieCommitsSlow", namespace="bad"}'}

  - name: CoterieHintsFull sees hints near the limit
    interval: 1m
    input_series:
      - series: 'coterie_hints_held_bytes{namespace="bad", instance="n0"}'
        values: 70 81
      - series: 'coterie_hints_held_bytes{namespace="good", instance="n0"}'
        values: 70 79
      - series: 'coterie_hints_max_bytes{namespace="bad", instance="n0"}'
        values: 100x2
      - series: 'coterie_hints_max_bytes{namespace="good", instance="n0"}'
        values: 100x2
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsFull"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsFull"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieHintsFull", namespace="bad"}'}

  - name: CoterieHintsFull sees only hints that were refused for lack of space
    interval: 1m
    input_series:
      - series: 'coterie_hints_refused_total{namespace="bad", instance="n0", reason="full"}'
        values: 0 1x15
      - series: 'coterie_hints_refused_total{namespace="good", instance="n0", reason="full"}'
        values: 0x15
      - series: 'coterie_hints_refused_total{namespace="good", instance="n0", reason="unknown_target"}'
        values: 0+1x15
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsFull"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsFull"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieHintsFull", namespace="bad"}'}
      - eval_time: 12m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieHintsFull"})
        exp_samples: []

  - name: CoterieMemberSlow fires once for each member that stays slow
    interval: 1m
    input_series:
      - series: 'coterie_member_slow{namespace="bad", instance="n0", member="node-2"}'
        values: 1x4
      - series: 'coterie_member_slow{namespace="bad", instance="n1", member="node-2"}'
        values: 1x4
      - series: 'coterie_member_slow{namespace="good", instance="n0", member="node-2"}'
        values: 0 0 1 1 0
    promql_expr_test:
      - eval_time: 3m
        expr: count by (alertname, namespace, member) (ALERTS{alertstate="firing", alertname=~"CoterieMemberSlow"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieMemberSlow", namespace="bad", member="node-2"}'}

  - name: CoterieClockSkew follows clock.max_skew
    interval: 1m
    input_series:
      - series: 'coterie_clock_skew_seconds{namespace="bad", instance="n0"}'
        values: 10x3
      - series: 'coterie_clock_skew_seconds{namespace="good", instance="n0"}'
        values: 90x3
      - series: 'coterie_clock_max_skew_seconds{namespace="bad", instance="n0"}'
        values: 5x3
      - series: 'coterie_clock_max_skew_seconds{namespace="good", instance="n0"}'
        values: 120x3
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieClockSkew"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieClockSkew"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieClockSkew", namespace="bad"}'}

  - name: CoterieMachineOverloaded sees a second, shorter stall
    interval: 1m
    input_series:
      - series: 'coterie_gossip_stalls_total{namespace="bad", instance="n0"}'
        values: 1x15 2x20
      - series: 'coterie_gossip_stalls_total{namespace="good", instance="n0"}'
        values: 1x40
      - series: 'coterie_gossip_lag_max_seconds{namespace="bad", instance="n0"}'
        values: 8x40
      - series: 'coterie_gossip_lag_max_seconds{namespace="good", instance="n0"}'
        values: 8x40
    promql_expr_test:
      - eval_time: 15m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieMachineOverloaded"})
        exp_samples: []
      - eval_time: 16m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieMachineOverloaded"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieMachineOverloaded", namespace="bad"}'}
      - eval_time: 27m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieMachineOverloaded"})
        exp_samples: []

  - name: CoterieCollectionStuck
    interval: 1m
    input_series:
      - series: 'coterie_collection_round_age_max_seconds{namespace="bad", instance="n0"}'
        values: 86400 86460 0
      - series: 'coterie_collection_round_age_max_seconds{namespace="good", instance="n0"}'
        values: 600 660 720
    promql_expr_test:
      - eval_time: 0m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCollectionStuck"})
        exp_samples: []
      - eval_time: 1m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCollectionStuck"})
        exp_samples:
          - {value: 1, labels: '{alertname="CoterieCollectionStuck", namespace="bad"}'}
      - eval_time: 2m
        expr: group by (alertname, namespace) (ALERTS{alertstate="firing", alertname=~"CoterieCollectionStuck"})
        exp_samples: []
