apiVersion: v2
name: kvorum
description: A Redis-compatible store, replicated with Raft, that loses no acknowledged write
type: application
version: 0.9.0
kubeVersion: ">=1.27.0-0"
