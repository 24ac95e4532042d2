apiVersion: v1
kind: ConfigMap
metadata: {name: gitea}
data:
  app.ini: |
    APP_NAME = {{ .Values.gitea.config.APP_NAME }}
    RUN_USER = git
    [server]
    DISABLE_SSH = true
    OFFLINE_MODE = true
    [repository]
    ROOT = /data/git/gitea-repositories
    [git.config]
    ; Otherwise, a power cut just after a push can corrupt the repository.
    core.fsync = all
    [security]
    INSTALL_LOCK = true
    [cron.update_checker]
    ENABLED = false
    [database]
    DB_TYPE = postgres
    ; With the namespace, so that a copy in another one addresses the original.
    HOST = gitea-postgresql.{{ .Release.Namespace }}.svc.cluster.local:5432
    NAME = gitea
    USER = gitea
---
apiVersion: v1
kind: Service
metadata: {name: gitea-http}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: gitea}
  ports: [{name: http, port: 3000}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: gitea-shared-storage}
spec:
  {{- with .Values.persistence.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 2Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: gitea}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: gitea}
  template:
    metadata:
      labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea}
      annotations:
        checksum/config: {{ toJson .Values.gitea.config | sha256sum | quote }}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000}
      containers:
        - name: gitea
          image: {{ .Values.image.fullOverride | default (print .Values.global.imageRegistry "/gitea:1") }}
          env:
            - {name: GITEA_WORK_DIR, value: /data}
            - {name: GITEA_CUSTOM, value: /tmp/custom}
            - name: DATABASE_PASSWORD
              valueFrom:
                secretKeyRef: {name: gitea-postgresql, key: password}
          args:
            - -ec
            - |
              trap exit TERM
              mkdir -p /tmp/custom/conf
              cat /config/app.ini - >/tmp/custom/conf/app.ini <<<"PASSWD = $DATABASE_PASSWORD"
              until (: </dev/tcp/gitea-postgresql/5432); do sleep 1; done
              if [ ! -e /data/installed ]; then
                gitea migrate
                gitea admin user create --admin --email=tester@example.org --must-change-password=false \
                  --username={{ .Values.gitea.admin.username }} --password={{ .Values.gitea.admin.password }}
                touch /data/installed
              fi
              exec gitea web
          ports: [{name: http, containerPort: 3000}]
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /config}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: gitea-shared-storage}}
        - {name: config, configMap: {name: gitea}}
