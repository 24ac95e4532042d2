# Values for Nextcloud's community chart, https://github.com/nextcloud/helm. Add your own for the
# host name, the administrator's password, the database and the Ingress.
persistence:
  enabled: true
  accessMode: ReadWriteOnce
# Allows an hour for an installation or an upgrade. Otherwise the liveness probe kills it after
# 40 s, and the next start does not resume it.
startupProbe:
  enabled: true
  periodSeconds: 10
  failureThreshold: 360
nextcloud:
  podSecurityContext:
    # www-data. With `nginx.enabled` and an Alpine image, it is 82.
    fsGroup: 33
    fsGroupChangePolicy: OnRootMismatch
  extraEnv:
    # hepto-node changes this ID whenever it restores data of the namespace from a backup.
    - name: HEPTO_REWIND_ID
      valueFrom:
        configMapKeyRef: {name: hepto-rewind, key: HEPTO_REWIND_ID, optional: true}
  hooks:
    # Desktop clients delete the files that a restored server lacks, unless its fingerprint has
    # changed. If this script fails, the container exits before it serves, and is restarted.
    before-starting: |
      #!/bin/sh
      set -eu
      [ -n "${HEPTO_REWIND_ID:-}" ] || exit 0
      occ() { php /var/www/html/occ --no-interaction "$@" </dev/null; }

      # The ID is kept in config.php and in the database, because each may be replaced alone.
      in_files=$(occ config:system:get hepto_rewind_id --default-value=none)
      in_database=$(occ config:app:get hepto rewind_id --default-value=none)
      if [ "$in_files" != "$HEPTO_REWIND_ID" ] || [ "$in_database" != "$HEPTO_REWIND_ID" ]; then
        occ maintenance:data-fingerprint
        occ config:system:set hepto_rewind_id --value="$HEPTO_REWIND_ID"
        occ config:app:set hepto rewind_id --value="$HEPTO_REWIND_ID"
      fi
