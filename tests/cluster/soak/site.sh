#!/bin/sh
# A CGI program. POST stores the query string, and GET lists all records. Both respond only with what is on the disk.
set -e
trap 'printf "Status: 500 Internal Server Error\r\n\r\n"' EXIT
cd "$DATA"
records=
if [ "$REQUEST_METHOD" = POST ]; then
    # After a failed fsync, a file's contents may be only in the page cache. Such a file stays hidden.
    file=$(mktemp .new.XXXXXX)
    echo "$TITLE $QUERY_STRING" >"$file"
    sync "$file"
    mv "$file" "$QUERY_STRING"
else
    names=$(ls)
    # shellcheck disable=SC2086
    records=$(cat /dev/null $names)
fi
sync .
trap - EXIT
printf 'Content-Type: text/plain\r\n\r\n%s\nend\n' "$records"
