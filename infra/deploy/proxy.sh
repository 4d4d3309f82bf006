#!/bin/sh
# With MAINTAINER_PASSWORD and READER_PASSWORD set: proxy.sh FULL READ_ONLY [options of nginx]
# Starts nginx as a password-protected proxy for two servers, each given as host:port. See nginx.conf.
set -eu
: "${MAINTAINER_PASSWORD:?}" "${READER_PASSWORD:?}"
folder=$(mktemp -d)
cp "$(dirname "$0")/nginx.conf" "$folder"
cd "$folder"
login() { printf '%s:' "$1"; printf '%s\n' "$2" | openssl passwd -6 -stdin; }
login maintainer "$MAINTAINER_PASSWORD" | tee maintainers > everyone
login reader "$READER_PASSWORD" >> everyone
cat > servers.conf <<END
upstream full { server $1; }
upstream read_only { server $2; }
proxy_set_header Authorization "Bearer ${NEXTSCALE_TOKEN:-none}";
END
shift 2
exec nginx -e stderr -p "$folder" -c nginx.conf "$@"
