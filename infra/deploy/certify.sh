#!/bin/sh
# Create a Ray node's TLS certificate in the folder OUT. Run before `ray start`: certify.sh AUTHORITY OUT [NAME]
# Ray's nodes call each other by address, so each gets its certificate when it starts. AUTHORITY is a folder
# with tls.crt and tls.key. NAME is the name by which workers call the head.
set -eu
names="DNS:${3:-localhost},DNS:localhost,IP:127.0.0.1"
for address in $(hostname -I); do names="$names,IP:$address"; done
mkdir -p "$2"
cat "$1/tls.crt" > "$2/ca.crt"
openssl req -x509 -CA "$1/tls.crt" -CAkey "$1/tls.key" -newkey rsa:2048 -nodes -days 3650 -subj /CN=node \
  -addext basicConstraints=CA:FALSE -addext "subjectAltName=$names" -keyout "$2/tls.key" -out "$2/tls.crt"
