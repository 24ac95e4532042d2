# The Matrix server Synapse with PostgreSQL. Set server_name, and apply this file. Then create the
# database's password, a user, and an Ingress for the path /_matrix of the Service synapse:
#
#   hepto-node kubectl -n matrix create secret generic database --from-literal=password="$(openssl rand -hex 16)"
#   hepto-node kubectl -n matrix exec -it deployment/synapse -- register_new_matrix_user -c /config/homeserver.yaml
apiVersion: v1
kind: Namespace
metadata: {name: matrix}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: synapse, namespace: matrix}
data:
  homeserver.yaml: |
    # It is part of every user's address, and cannot be changed later.
    server_name: matrix.example.org
    serve_server_wellknown: true
    report_stats: false
    listeners:
      - {port: 8008, type: http, x_forwarded: true, resources: [{names: [client, federation]}]}
    # The connection's settings are in the environment.
    database: {name: psycopg2, args: {dbname: synapse}}
    media_store_path: /data/media
    signing_key_path: /data/signing.key
    registration_shared_secret_path: /data/registration.key
  rewind.py: |
    """A restored database has one-time keys that were used since. If they were issued again,
    messages could not be decrypted. Clients replace the keys that this script deletes."""
    import os
    import signal
    import sys
    import time

    import psycopg2

    # A container's first process ignores a signal that has no handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    while True:
        try:
            connection = psycopg2.connect(dbname="synapse", connect_timeout=3)
            break
        except psycopg2.OperationalError as error:
            print(f"waiting for the database: {error}", flush=True)
            time.sleep(1)

    rewind_id = os.environ.get("HEPTO_REWIND_ID")
    if not rewind_id:
        sys.exit()
    # One transaction, so that an interrupted run is repeated.
    with connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS hepto_rewinds (id text PRIMARY KEY)")
        cursor.execute("INSERT INTO hepto_rewinds VALUES (%s) ON CONFLICT DO NOTHING", [rewind_id])
        is_new = cursor.rowcount == 1
        # Synapse creates its tables at its first start.
        cursor.execute("SELECT to_regclass('schema_version')")
        if is_new and cursor.fetchone()[0]:
            cursor.execute("DELETE FROM e2e_one_time_keys_json")
            print(f"deleted one-time keys: {cursor.rowcount}")
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: matrix}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: database, namespace: matrix}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 2Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: synapse, namespace: matrix}
spec:
  selector: {app: synapse}
  ports: [{port: 8008}]
---
apiVersion: v1
kind: Service
metadata: {name: database, namespace: matrix}
spec:
  selector: {app: database}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: synapse, namespace: matrix}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: synapse}
  template:
    metadata:
      labels: {app: synapse}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsUser: 991, runAsGroup: 991}
      initContainers:
        - name: rewind
          image: &image ghcr.io/element-hq/synapse:v1.163.2
          command: [python, /config/rewind.py]
          # hepto-node changes HEPTO_REWIND_ID whenever it restores data of the namespace from a
          # backup, and replaces the pods that read it.
          envFrom:
            - configMapRef: {name: hepto-rewind, optional: true}
          env: &connection
            - {name: PGHOST, value: database}
            - {name: PGUSER, value: synapse}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: database, key: password}
          volumeMounts: [{name: config, mountPath: /config}]
      containers:
        - name: synapse
          image: *image
          command: [python, -m, synapse.app.homeserver, --config-path=/config/homeserver.yaml]
          env: *connection
          readinessProbe:
            httpGet: {path: /health, port: 8008}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: synapse}}
        - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: database, namespace: matrix}
spec:
  # Two database servers must never share a volume.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: database}
  template:
    metadata:
      labels: {app: database}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: postgresql
          image: postgres:17.11
          env:
            # PostgreSQL must own its directory, and the volume's root belongs to root.
            - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
            - {name: POSTGRES_INITDB_ARGS, value: --encoding=UTF8 --locale=C}
            - {name: POSTGRES_USER, value: synapse}
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: database, key: password}
          readinessProbe:
            exec: {command: [pg_isready, --host=127.0.0.1, --username=synapse]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts: [{name: database, mountPath: /var/lib/postgresql/data}]
      volumes:
        - {name: database, persistentVolumeClaim: {claimName: database}}
