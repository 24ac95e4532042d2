# shellcheck shell=bash
# Replaces the entry point of the official PostgreSQL image.
if [ ! -e "$PGDATA" ]; then
    read -ra options <<<"$POSTGRES_INITDB_ARGS"
    initdb --username "$POSTGRES_USER" --pwfile <(echo "$POSTGRES_PASSWORD") --auth scram-sha-256 \
        --wal-segsize 1 --no-sync "${options[@]}"
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres
fi
exec postgres -h '*' -k /tmp -c jit=off
