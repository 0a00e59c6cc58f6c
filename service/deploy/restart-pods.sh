#!/bin/sh
# Replaces each pod of the StatefulSet with one from its current template. See service/deploy/README.md.
#
# It evicts the pods, so the PodDisruptionBudget lets a ready pod go only while all others are ready, also during a node drain.
# It fails if a pod is not ready after $TIMEOUT.
set -eu
name=lease
rejections_max=30

wait_until_all_are_ready() {
    kubectl wait pdb $name --for condition=DisruptionAllowed --timeout "${TIMEOUT:-15m}"
}

evict() {
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$1" |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null
}

# Fails without the budget, when nothing would hold an eviction back.
namespace=$(kubectl get pdb $name -o 'jsonpath={.metadata.namespace}')
# The list is part of a selector, so it starts with a placeholder.
evicted=none rejections=0
while true; do
    remaining="app=$name,statefulset.kubernetes.io/pod-name notin ($evicted)"
    # A pod whose container cannot start runs no node. It may go even while the budget admits no eviction.
    pods=$(kubectl get pods -l "$remaining" \
        -o 'jsonpath={range .items[*]}{.metadata.name} {..state.waiting.reason}{"\n"}{end}')
    broken=$(echo "$pods" | awk '$2 ~ /BackOff|Err/ { print $1 }')
    if [ -n "$broken" ]; then
        for pod in $broken; do
            kubectl delete pod "$pod" --timeout "${TIMEOUT:-15m}"
            evicted=$evicted,$pod
        done
        wait_until_all_are_ready
        continue
    fi
    # A pod that is not ready comes first, since the new template may repair it.
    pods=$(kubectl get pods -l "$remaining" \
        --sort-by '.status.conditions[?(@.type=="Ready")].status' -o 'jsonpath={.items[*].metadata.name}')
    pod=${pods%% *}
    [ -n "$pod" ] || break
    echo "evicting $pod"
    if error=$(evict "$pod" 2>&1); then
        evicted=$evicted,$pod rejections=0
    else
        echo "$error" >&2
        case $error in *TooManyRequests*) sleep 1 ;; *) exit 1 ;; esac
        # An election can make healthy pods unready for a moment. Retry before waiting for all pods, since a broken one never becomes ready.
        rejections=$((rejections + 1))
        [ $rejections -ge $rejections_max ] || continue
    fi
    wait_until_all_are_ready
done
# A drain may have removed the last pod while this script was retrying.
wait_until_all_are_ready
