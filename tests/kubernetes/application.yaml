# A template of the chart in the scenario `dependency`.
apiVersion: v1
kind: Service
metadata: { name: "{{ .Release.Name }}" }
spec: { ports: [{ port: 80 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: { runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: web
          image: howdah-test:17
          command: [sleep, infinity]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          env: [{ name: DATABASE_URL, valueFrom: { secretKeyRef: { name: shop-db-app, key: uri } } }]
          readinessProbe: { exec: { command: [sh, -c, 'psql "$DATABASE_URL" -c ""'] }, periodSeconds: 2, timeoutSeconds: 5 }
