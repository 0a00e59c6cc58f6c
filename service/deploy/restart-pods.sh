#!/bin/sh
# Replaces each pod of the StatefulSet with one from its current template. See openconsensus/guide/deploying.md.
#
# It evicts the pods, so the PodDisruptionBudget lets a ready pod go only while all others are ready, also during a node drain.
# It fails if a pod is not ready after $TIMEOUT.
set -eu
name=lease

wait_until_all_are_ready() {
    kubectl wait pdb $name --for condition=DisruptionAllowed --timeout "${TIMEOUT:-15m}"
}

evict() {
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$1" |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null
}

# Fails without the budget, when nothing would hold an eviction back.
namespace=$(kubectl get pdb $name -o 'jsonpath={.metadata.namespace}')
# A pod that is not ready comes first, since the new template may repair it.
pods=$(kubectl get pods -l app=$name --sort-by '.status.conditions[?(@.type=="Ready")].status' -o 'jsonpath={.items[*].metadata.name}')
for pod in $pods; do
    echo "evicting $pod"
    # An election can make a pod unready for a moment, so the budget may reject the eviction.
    until error=$(evict "$pod" 2>&1); do
        echo "$error" >&2
        case $error in *TooManyRequests*) sleep 1 ;; *) exit 1 ;; esac
        wait_until_all_are_ready
    done
    wait_until_all_are_ready
done
