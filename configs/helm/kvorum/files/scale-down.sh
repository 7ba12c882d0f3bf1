#!/usr/bin/env bash
# Checks the server's arguments, which it is given. Then removes the members whose pods an upgrade is about to delete, and returns
# when their data has moved to the others.
# The pods are $STATEFUL_SET-N.$DOMAIN, and those with N below $NODES stay.
set -euo pipefail
kvorum server --check "$@"

# A Secret made from a file may end in a newline, which the server ignores too.
KVORUM_PASSWORD=${KVORUM_PASSWORD%%[$'\r\n']*}

for ((ordinal = 0; ordinal < NODES; ordinal++)); do
    export KVORUM_NODE="$STATEFUL_SET-$ordinal.$DOMAIN:6379"
    # It also fails for a degraded cluster, which may still be changed.
    status=$(kvorum cluster status --json) || true
    [[ $status == *'"nodes":['* ]] || continue

    surplus=()
    while IFS='"' read -r _ _ _ host _; do
        number=${host#"$STATEFUL_SET-"}
        number=${number%".$DOMAIN"}
        if [[ $number =~ ^[0-9]+$ ]] && ((number >= NODES)); then
            surplus+=("$host:6379")
        fi
    done < <(grep -o '"host":"[^"]*"' <<<"$status" | sort -u)
    if ((${#surplus[@]} == 0)); then
        echo "no member has to leave"
        exit 0
    fi
    kvorum cluster remove-node "${surplus[@]}"
    exit 0
done

# An upgrade that deletes no pod may be the one that repairs the cluster.
if getent hosts "$STATEFUL_SET-$NODES.$DOMAIN" >/dev/null; then
    echo "no remaining node answers as a member, so no data can move; repair the cluster before you scale it down" >&2
    exit 1
fi
echo "the cluster does not answer, and this upgrade deletes no running pod"
