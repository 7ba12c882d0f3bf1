#!/usr/bin/env bash
# Runs the server with these arguments. The pod's long grace period is for pre-stop.sh, so a server that hangs after SIGTERM is killed here.

# Where Kubernetes does not tell a pod its zone, each machine counts as one.
kvorum server --zone "${ZONE:-$MACHINE}" "$@" &
server=$!
trap 'kill -HUP $server' HUP
trap 'kill $server; { sleep 60; kill -KILL $server; } &' TERM
# A signal interrupts the wait.
while kill -0 $server 2>/dev/null; do wait $server; done
wait $server
