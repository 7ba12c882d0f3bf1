#!/usr/bin/env bash
# Asks for $SIZE on each of the claims that the arguments name. A claim that does not exist or is not bound yet is left out.
set -euo pipefail

ask_api() {
    curl --silent --show-error --max-time 30 --noproxy '*' --cacert /run/kvorum/api/ca.crt --header @- "${@:2}" \
        "https://kubernetes.default.svc/api/v1/namespaces/$NAMESPACE/persistentvolumeclaims/$1" \
        <<<"Authorization: Bearer $(</run/kvorum/api/token)"
}

for claim in "$@"; do
    found=$(ask_api "$claim" | tr -d ' \n')
    [[ $found != *'"reason":"NotFound"'* && $found != *'"phase":"Pending"'* ]] || continue
    answer=$(ask_api "$claim" --fail-with-body --request PATCH --header 'Content-Type: application/merge-patch+json' \
        --data "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"$SIZE\"}}}}") || {
        echo "$claim cannot get the size $SIZE: $answer" >&2
        exit 1
    }
    echo "$claim asks for $SIZE"
done
