# Usage: enrol.sh ROLE. Puts on a node's volume what its service needs: mounted ConfigMaps and Secrets are links, and a
# store takes no link for a file. A trainer whose key nobody stored makes its own, here, and joins by the invitation.
set -eu
role=$1
volume=${DATA:-/data} chain=${CHAIN:-/chain} keys=${KEYS:-/keys} invitation=${INVITATION:-/invitation}

# The release's first chain has the top of the volume. Each that continues it has a folder, which its service mounts.
folder() { # GENERATION
    if [ "$1" -gt 1 ]; then echo "$volume/chain-$1"; else echo "$volume"; fi
}
generation=${GENERATION:-1}
data=$(folder "$generation")

if [ -e "$data/genesis" ] && ! cmp -s "$chain/genesis" "$data/genesis"; then
    echo "The volume of $role-$FLOBC_INDEX belongs to another chain; delete its claim, or restore that chain's genesis." >&2
    exit 1
fi
if [ "$role" = validator ] && [ ! -e "$keys/validator-$FLOBC_INDEX" ]; then
    echo "There is no key validator-$FLOBC_INDEX, so this pod waits; add validators with helm upgrade, not kubectl scale." >&2
    until [ -e "$keys/validator-$FLOBC_INDEX" ]; do sleep 1; done
fi

umask 077
place() { # FROM TO: whole or not at all
    cp "$1" "$2.new"
    mv "$2.new" "$2"
}

mkdir -p "$volume/keys" "$data/keys"
set -- # the keys to create
index=$((FLOBC_INDEX * PER_POD))
last=$((index + PER_POD - 1))
while [ "$index" -le "$last" ]; do
    own="$volume/keys/$role-$index"
    stored="$keys/$role${GROUP:+-$GROUP}-$index" # a number may pass to a pod of another group, but its key must not
    if [ -e "$stored" ]; then
        place "$stored" "$own"
    elif [ ! -e "$own" ]; then
        set -- "$@" "$own"
    fi
    index=$((index + 1))
done
if [ "$#" -gt 0 ]; then
    python -m flobc.ops.k8s_jobs create-keys "$@"
fi
if [ "$generation" -gt 1 ]; then
    for own in "$volume/keys/$role"-*; do
        place "$own" "$data/keys/${own##*/}"
    done
fi
if [ -e "$invitation/invitation" ]; then
    place "$invitation/invitation" "$data/invitation"
fi
if [ "$role" = validator ]; then
    mkdir -p "$data/models"
    if [ "$generation" -gt 1 ]; then
        python -m flobc.ops.k8s_jobs copy-first-model "$chain/genesis" "$data/models" "$(folder $((generation - 1)))"
    fi
    if [ -e "$chain/common-examples.npz" ]; then
        place "$chain/common-examples.npz" "$data/common-examples.npz"
    fi
fi
place "$chain/genesis" "$data/genesis"
