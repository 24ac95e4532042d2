# Gitea and PostgreSQL, laid out like a Helm release. The containers run the host's programs, so no image is needed.
# gitea.rs replaces NAMESPACE, FILES_NODE, DATABASE_NODE and LOADER_DIRECTORY.
apiVersion: v1
kind: Service
metadata:
  name: gitea-postgresql
  labels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE}
spec:
  selector: {app.kubernetes.io/name: postgresql}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Service
metadata:
  name: gitea-http
  labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE}
spec:
  selector: {app.kubernetes.io/name: gitea}
  ports: [{port: 3000}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: gitea-postgresql
  labels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE}
spec:
  serviceName: gitea-postgresql
  selector:
    matchLabels: {app.kubernetes.io/name: postgresql}
  template:
    metadata:
      labels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: gitea}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: postgresql
          image: hepto.test/pod:1
          env:
            - {name: PGDATA, value: /data/postgresql}
            - {name: PGHOST, value: 127.0.0.1}
            - {name: PGUSER, value: gitea}
            - {name: PGDATABASE, value: postgres}
          command:
            - /bin/bash
            - -ec
            - |
              ln -sfn "$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)" /tmp/bin
              if [ ! -e "$PGDATA" ]; then
                /tmp/bin/initdb --username gitea --auth trust --encoding UTF8 --data-checksums --wal-segsize 1 --no-sync
                echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
              fi
              chmod 700 "$PGDATA"
              exec /tmp/bin/postgres -h '*' -k /tmp -c shared_buffers=16MB -c jit=off
          # The official image also requests a fast shutdown, with its stop signal.
          lifecycle:
            preStop:
              exec: {command: [/bin/bash, -c, kill -INT 1]}
          readinessProbe:
            exec: {command: [/tmp/bin/pg_isready]}
            periodSeconds: 3
            timeoutSeconds: 10
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: bin, mountPath: /bin, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: loader, mountPath: /lib64, readOnly: true}
            - {name: passwd, mountPath: /etc/passwd, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: bin, hostPath: {path: /bin}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: loader, hostPath: {path: LOADER_DIRECTORY}}
        - {name: passwd, hostPath: {path: /etc/passwd}}
  volumeClaimTemplates:
    - metadata:
        name: data
        annotations: {volume.kubernetes.io/selected-node: DATABASE_NODE}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE, volume.kubernetes.io/selected-node: FILES_NODE}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gitea
  labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: gitea}
  template:
    metadata:
      labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {run: runner}
      containers:
        - name: gitea
          image: hepto.test/pod:1
          env:
            - {name: PATH, value: "/app:/usr/bin"}
            - {name: HOME, value: /tmp}
            - {name: USER, value: nobody}
            - {name: GITEA_WORK_DIR, value: /data}
          command:
            - /bin/bash
            - -ec
            - |
              mkdir -p /data/custom/conf
              [ -e /data/custom/conf/app.ini ] || cat >/data/custom/conf/app.ini <<END
              RUN_USER = nobody
              [server]
              DISABLE_SSH = true
              OFFLINE_MODE = true
              [database]
              DB_TYPE = postgres
              HOST = $GITEA_POSTGRESQL_SERVICE_HOST:5432
              NAME = postgres
              USER = gitea
              DB_RETRIES = 300
              DB_RETRY_BACKOFF = 1s
              [repository]
              ROOT = /data/repositories
              ENABLE_PUSH_CREATE_USER = true
              DEFAULT_PUSH_CREATE_PRIVATE = false
              [security]
              INSTALL_LOCK = true
              [cron.update_checker]
              ENABLED = false
              END
              exec gitea web
          readinessProbe:
            tcpSocket: {port: 3000}
            periodSeconds: 2
            timeoutSeconds: 10
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: app, mountPath: /app, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: bin, mountPath: /bin, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: loader, mountPath: /lib64, readOnly: true}
            - {name: passwd, mountPath: /etc/passwd, readOnly: true}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data}}
        - {name: app, hostPath: {path: /var/lib/rancher/k3s/gitea}}
        - {name: tmp, emptyDir: {}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: bin, hostPath: {path: /bin}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: loader, hostPath: {path: LOADER_DIRECTORY}}
        - {name: passwd, hostPath: {path: /etc/passwd}}
