{{- $secret := lookup "v1" "Secret" .Release.Namespace "gitea-postgresql" }}
# The password is random, so the data is unusable without this Secret.
apiVersion: v1
kind: Secret
metadata: {name: gitea-postgresql}
data:
  password: {{ dig "data" "password" (randAlphaNum 20 | b64enc) $secret }}
---
apiVersion: v1
kind: Service
metadata: {name: gitea-postgresql}
spec:
  selector: {app.kubernetes.io/name: postgresql}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: gitea-postgresql}
spec:
  serviceName: gitea-postgresql
  selector:
    matchLabels: {app.kubernetes.io/name: postgresql}
  template:
    metadata:
      labels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: gitea}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000}
      # Common in charts, even with one replica.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: postgresql}
      containers:
        - name: postgresql
          image: {{ .Values.global.imageRegistry }}/postgresql:1
          env:
            - {name: PGDATA, value: /data/postgresql}
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: gitea-postgresql, key: password}
          args:
            - -ec
            - |
              if [ ! -e "$PGDATA" ]; then
                initdb --username gitea --pwfile <(echo "$POSTGRES_PASSWORD") --auth scram-sha-256 --encoding UTF8 \
                  --data-checksums --wal-segsize {{ .Values.postgresql.walSegmentMiB }} --no-sync
                echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
                echo 'CREATE DATABASE gitea' | postgres --single postgres
              fi
              exec postgres -h '*' -k /tmp {{ .Values.postgresql.options }} -c jit=off
          # The official image also requests a fast shutdown, with its stop signal.
          lifecycle:
            preStop:
              exec: {command: [bash, -c, kill -INT 1]}
          readinessProbe:
            exec: {command: [pg_isready, --host=/tmp]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
