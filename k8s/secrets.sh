#!/usr/bin/env bash
# Prints the Secrets of the security component, from a directory of `coterie security init --wildcard`.
#
#   k8s/secrets.sh [--no-tls] DIRECTORY | kubectl -n coterie apply --server-side -f -
#
# --no-tls leaves out coterie-tls, for clusters in which cert-manager maintains it.
# Set FULLNAME to the StatefulSet's name if that is not coterie.
# The CA's key and the admin token are never included.
set -euo pipefail

fail() {
    echo "secrets.sh: $*" >&2
    exit 2
}

# secret NAME TYPE KEY=FILE...
secret() {
    printf -- '---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: %s\ntype: %s\ndata:\n' "$1" "$2"
    shift 2
    for entry; do
        printf '  %s: "%s"\n' "${entry%%=*}" "$(base64 <"$directory/${entry#*=}" | tr -d '\n')"
    done
}

tls=true
if [ "${1-}" = --no-tls ]; then
    tls=false
    shift
fi
[[ $# = 1 && $1 != -* ]] || fail "usage: k8s/secrets.sh [--no-tls] DIRECTORY"
directory=$1
name=${FULLNAME:-coterie}

# Check everything first, so that a failure prints nothing for kubectl to apply.
required=(gossip.keys access.toml)
if $tls; then required+=(ca.crt tls.crt tls.key); fi
for file in "${required[@]}"; do
    [[ -f $directory/$file && -r $directory/$file ]] ||
        fail "cannot read $directory/$file: create it with 'coterie security init --wildcard'"
done
users=()
for user in kubectl prometheus backup app; do
    if [ -r "$directory/clients/$user.token" ]; then
        users+=("$user")
    else
        echo "secrets.sh: skipping $name-token-$user: cannot read $directory/clients/$user.token" >&2
    fi
done

if $tls; then secret "$name-tls" kubernetes.io/tls ca.crt=ca.crt tls.crt=tls.crt tls.key=tls.key; fi
secret "$name-security" Opaque gossip.keys=gossip.keys access.toml=access.toml
for user in ${users[@]+"${users[@]}"}; do
    files=("token=clients/$user.token")
    # An application in another namespace then needs a copy of only one Secret.
    if $tls && [ "$user" = app ]; then files+=(ca.crt=ca.crt); fi
    secret "$name-token-$user" Opaque "${files[@]}"
done
