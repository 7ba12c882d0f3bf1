#!/usr/bin/env bash
# Applies a new image or a changed compose.yaml to one node at a time; `docker compose up` would stop all three together.
# The arguments go to `docker compose`, for example `--env-file FILE`. Paths are relative to this directory.
set -euo pipefail
cd "$(dirname "$0")"
compose=(docker compose "$@")
nodes=(node-1 node-2 node-3)
patience_s=120

replace() {
    "${compose[@]}" up --no-deps --wait --wait-timeout 3600 "$1"
}

# The change may be the repair of a node that is down.
for node in "${nodes[@]}"; do
    state=$("${compose[@]}" ps --all --format '{{.State}}' "$node")
    [[ $state == running ]] || replace "$node"
done

for node in "${nodes[@]}"; do
    end=$((SECONDS + patience_s))
    until status=$("${compose[@]}" exec -T "$node" kvorum cluster status 2>&1); do
        if ((SECONDS > end)); then
            printf '%s\n%s\n' "$status" "$node was not replaced, because the cluster is not healthy" >&2
            exit 1
        fi
        sleep 1
    done
    replace "$node"
done
