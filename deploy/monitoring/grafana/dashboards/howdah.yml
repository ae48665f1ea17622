apiVersion: 1
providers:
  - name: Howdah
    type: file
    options:
      path: /etc/howdah-dashboards
