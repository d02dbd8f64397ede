# Example Alertmanager configuration for the rules from `tidings generate rules`. Replace the two webhook URLs.
route:
  receiver: tickets
  group_by: [alertname]
  group_wait: 30s
  group_interval: 5m
  repeat_interval: 12h
  routes:
    - matchers: ['severity="page"']
      receiver: pager
      group_wait: 10s
      repeat_interval: 1h

receivers:
  - name: pager
    webhook_configs:
      - url: http://127.0.0.1:9099/page
  - name: tickets
    webhook_configs:
      - url: http://127.0.0.1:9099/ticket

inhibit_rules:
  # A total outage inhibits all other alerts.
  - source_matchers: ['alertname="TidingsAllNodesDown"']
    target_matchers: ['alertname=~"Tidings.+"', 'alertname!="TidingsAllNodesDown"']
  # A node failure or network partition inhibits the alerts for its symptoms.
  - source_matchers: ['alertname=~"TidingsNodeDown|TidingsGossipSplit"']
    target_matchers: ['alertname=~"TidingsHandoffStuck|TidingsHintQueueOverflow|TidingsScrapeFailing"']
  - source_matchers: ['alertname=~"TidingsNodeDown|TidingsGossipSplit"']
    target_matchers: ['condition=~"under_replicated|single_copy|node_unreachable|network_fault"']
  # A page inhibits the ticket for the same objective, node or target. Labels missing from both count as equal.
  - source_matchers: ['severity="page"']
    target_matchers: ['severity="ticket"']
    equal: [alertname, slo, instance, target]
