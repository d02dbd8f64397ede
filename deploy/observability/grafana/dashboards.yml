apiVersion: 1
providers:
  - name: tidings
    folder: Tidings
    options:
      path: /var/lib/grafana/dashboards
