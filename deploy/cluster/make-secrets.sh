#!/bin/sh
# Makes what the nodes of a cluster need, with openssl and oms. Run it again to renew the certificate; the rest stays.
#
#   make-secrets.sh PRIVATE SHARED HOST...
#
# PRIVATE  gets authority.key and root.token. No node needs them.
# SHARED   gets authority.pem, node.pem, cluster.secret and users.json. Give these to every node.
# HOST     is each name or address at which a node is reached, by other nodes or by clients.
set -eu
[ $# -ge 3 ] || { echo "usage: $0 PRIVATE SHARED HOST..." >&2; exit 2; }
private=$1 shared=$2
shift 2
umask 077
mkdir -p "$private" "$shared"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

names=
for host; do
    case $host in
        *:*) kind=IP ;;
        *[!0-9.]*) kind=DNS ;;
        *) kind=IP ;;
    esac
    names=${names:+$names,}$kind:$host
done
cat > "$work/openssl.cnf" <<END
[req]
distinguished_name = name
[name]
[authority]
basicConstraints = critical,CA:true
keyUsage = critical,keyCertSign
subjectKeyIdentifier = hash
[node]
basicConstraints = critical,CA:false
keyUsage = critical,digitalSignature
extendedKeyUsage = serverAuth
authorityKeyIdentifier = keyid
subjectAltName = $names
END

if [ ! -e "$shared/authority.pem" ]; then
    openssl ecparam -name prime256v1 -genkey -noout -out "$private/authority.key"
    openssl req -x509 -config "$work/openssl.cnf" -extensions authority -subj "/CN=OpenMessaging authority" -days 3650 \
        -key "$private/authority.key" -out "$shared/authority.pem"
fi

openssl ecparam -name prime256v1 -genkey -noout -out "$work/key"
openssl req -new -config "$work/openssl.cnf" -subj "/CN=OpenMessaging node" -key "$work/key" -out "$work/request"
openssl x509 -req -in "$work/request" -extfile "$work/openssl.cnf" -extensions node -days 365 \
    -CA "$shared/authority.pem" -CAkey "$private/authority.key" -set_serial "0x$(openssl rand -hex 16)" -out "$work/certificate"
# One file, replaced in one step: a running node never sees a key without its certificate.
cat "$work/certificate" "$work/key" > "$shared/node.pem.new"
mv "$shared/node.pem.new" "$shared/node.pem"

[ -s "$shared/cluster.secret" ] || openssl rand -hex 32 > "$shared/cluster.secret"
[ -e "$shared/users.json" ] || oms user add root --role admin --users "$shared/users.json" > "$private/root.token"
