# WordPress with MariaDB, for the tutorial in docs/start/first-website.md. It contains no host name
# and no secret, so it can be applied unchanged. The tutorial adds the Ingress.
apiVersion: v1
kind: Namespace
metadata: {name: site}
---
# Volumes of the default storage class are backed up without further settings.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files, namespace: site}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: database, namespace: site}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 2Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: wordpress, namespace: site}
spec:
  selector: {app: wordpress}
  ports: [{port: 80}]
---
# PHP's defaults reject uploads above 2 MB. After a change, restart the Deployment.
apiVersion: v1
kind: ConfigMap
metadata: {name: php, namespace: site}
data:
  uploads.ini: |
    upload_max_filesize = 256M
    ; The whole request: the file and the other form fields.
    post_max_size = 260M
---
# One pod keeps both volumes on one node: queries never cross the Internet, and each backup has the
# files and the database of the same instant.
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress, namespace: site}
spec:
  # Two database servers must never share a volume.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: wordpress}
  template:
    metadata:
      labels: {app: wordpress}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      initContainers:
        # Whoever completes WordPress's installer owns the site, and a new certificate makes its
        # name public. This generates a password for the installer, and logs it.
        - name: installer-password
          image: wordpress:7.1.4-apache
          command: [php, -r]
          args:
            - |
              $password = bin2hex(random_bytes(12));
              file_put_contents('/installer/password', $password);
              echo $password, "\n";
          volumeMounts: [{name: installer, mountPath: /installer}]
      containers:
        - name: wordpress
          image: wordpress:7.1.4-apache
          env:
            - {name: WORDPRESS_DB_HOST, value: 127.0.0.1}
            - {name: WORDPRESS_DB_NAME, value: wordpress}
            - {name: WORDPRESS_DB_USER, value: wordpress}
            - {name: WORDPRESS_DB_PASSWORD, value: wordpress}
            - name: WORDPRESS_CONFIG_EXTRA
              value: |
                if (basename($_SERVER['SCRIPT_FILENAME'] ?? '') === 'install.php') {
                    $password = file_get_contents('/installer/password');
                    if (!$password || !hash_equals($password, $_SERVER['PHP_AUTH_PW'] ?? '')) {
                        header('WWW-Authenticate: Basic realm="WordPress installer"', true, 401);
                        exit('The installer requires its password.');
                    }
                }
          readinessProbe:
            tcpSocket: {port: 80}
          resources:
            requests: {cpu: 100m, memory: 192Mi}
          volumeMounts:
            - {name: files, mountPath: /var/www/html}
            - {name: installer, mountPath: /installer, readOnly: true}
            # subPath keeps the files of the image, which load PHP's extensions.
            - {name: php, mountPath: /usr/local/etc/php/conf.d/uploads.ini, subPath: uploads.ini}
        - name: mariadb
          image: mariadb:11.8.9
          # Only this pod can connect, so the database password is not a secret.
          args: [--bind-address=127.0.0.1]
          env:
            - {name: MARIADB_DATABASE, value: wordpress}
            - {name: MARIADB_USER, value: wordpress}
            - {name: MARIADB_PASSWORD, value: wordpress}
            - {name: MARIADB_RANDOM_ROOT_PASSWORD, value: "1"}
            - {name: MARIADB_AUTO_UPGRADE, value: "1"}
          readinessProbe:
            exec: {command: [healthcheck.sh, --connect]}
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts: [{name: database, mountPath: /var/lib/mysql}]
      volumes:
        - {name: files, persistentVolumeClaim: {claimName: files}}
        - {name: database, persistentVolumeClaim: {claimName: database}}
        - {name: installer, emptyDir: {}}
        - {name: php, configMap: {name: php}}
