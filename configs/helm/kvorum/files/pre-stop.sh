#!/usr/bin/env bash
# Holds a deleted pod until the cluster can spare it. If the StatefulSet has shrunk past the pod, its data moves away first.
# This runs whoever deletes the pod: an update, a rollback, a drain, or a scale-down by Helm, kubectl or another tool.
set -u

ask_api() {
    curl --silent --fail --max-time 5 --noproxy '*' --cacert /run/kvorum/api/ca.crt --write-out '%{http_code}' \
        --header @- "https://kubernetes.default.svc$1" <<<"Authorization: Bearer $(</run/kvorum/api/token)" | tr -d ' \n'
}

# Nobody will replace the pod if the release or the namespace is being deleted.
is_uninstalled() {
    [[ $(ask_api "/api/v1/namespaces/$NAMESPACE") == *'"phase":"Terminating"'* ]] ||
        { ! getent hosts "$DOMAIN." && getent hosts kubernetes.default.svc; } >/dev/null
}

# Services send new connections for a moment after a pod is deleted.
sleep 5
wanted='' said='' unanswered=0 gone=0 errors=0
# One failed look-up or request proves nothing, so each must fail three times in a row.
while [[ ! -e /tmp/stop-now ]] && ((gone < 3 && errors < 3)); do
    if is_uninstalled; then ((gone += 1)); else gone=0; fi
    # If the API server does not answer, its last answer holds.
    scale=$(ask_api "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/${POD%-*}/scale")
    [[ $scale != 404 && $scale != *'"spec":{}'* ]] || break
    [[ ! $scale =~ \"spec\":\{\"replicas\":([0-9]+) ]] || wanted=${BASH_REMATCH[1]}

    if [[ -n $wanted ]] || ((++unanswered > 3)); then
        leave=()
        [[ -z $wanted ]] || ((${POD##*-} < wanted)) || leave=(--leave)
        answer=$(kvorum prepare-stop "${leave[@]}" 2>&1) && break
        if (($? == 3)); then errors=0; else ((errors += 1)); fi
        [[ $answer == "$said" ]] || echo "$answer. To stop it anyway: kubectl exec $POD -- touch /tmp/stop-now" >/proc/1/fd/2
        said=$answer
    fi
    sleep 1
done
exit 0
