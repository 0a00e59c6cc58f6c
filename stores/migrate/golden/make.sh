#!/usr/bin/env bash
# Writes format-1.tar.gz. Usage: make.sh PATH_TO_KV_BUILT_FROM_e46b31e
set -eu
kv=$(realpath "$1"); archive=$(realpath "$(dirname "$0")")/format-1.tar.gz
scratch=$(mktemp -d); cd "$scratch"; declare -A pids
trap 'for id in "${!pids[@]}"; do stop KILL "$id"; done; rm -rf "$scratch"' EXIT
at() { echo "127.0.0.1:947$1"; }
export KV_ENDPOINTS=$(at 1) KV_TIMEOUT=60
start() {
  : >.ready
  "$kv" serve --id "$1" --listen "$(at "$1")" --log-segment-bytes 65536 --election-timeout-ms 3000 --data-dir "${@:2}" >.ready &
  pids[$1]=$!
  until grep -q ready .ready; do kill -0 "${pids[$1]}"; sleep 0.1; done
  [ "$1" = 1 ] || "$kv" elections pause --node "$(at "$1")"
}
stop() { kill -s "$1" "${pids[$2]}"; wait "${pids[$2]}" || true; unset "pids[$2]"; }
load() { for n in $(seq "$1" "$2"); do printf 'key%03d\t%01000d\n' $((n % 50)) "$n"; done | "$kv" import - --batch 10; }
compact() { "$kv" snapshot --node "$(at "$1")"; "$kv" purge --node "$(at "$1")"; }

# One node: recycled segments, a snapshot, every kind of command. A killed node has not persisted its last applied entries.
for store in wal redb; do
  for signal in TERM KILL; do
    dir=$store; [ $signal = TERM ] || dir=$store-killed
    start 1 $dir --log-store $store --init "1=$(at 1)"
    load 1 150; compact 1; load 151 280
    "$kv" delete key007; "$kv" put swapped old; "$kv" cas swapped --expect old --set new; "$kv" put last 1
    [ $signal = KILL ] || "$kv" export single.tsv
    stop $signal 1
  done
done

# Node 4 was removed, node 3 lags behind the purged logs, node 2 has a redb log, node 1 has an uncommitted entry.
list="1=$(at 1),2=$(at 2),3=$(at 3)"
start 2 cluster/node2 --init "$list" --log-store redb; start 3 cluster/node3 --init "$list"; start 1 cluster/node1 --init "$list"
start 4 cluster/node4 --join
load 1 20; "$kv" member add "4=$(at 4)" --wait 30; stop KILL 3
"$kv" member remove 4; stop TERM 4
load 21 60; compact 1; compact 2; load 61 70; "$kv" export cluster.tsv
stop KILL 2; "$kv" put uncommitted 1 --timeout 2 || true; stop KILL 1

# The log of node 1 ends with an uncommitted joint membership.
start 1 joint/node1 --init "1=$(at 1)"; start 2 joint/node2 --join; start 3 joint/node3 --join
load 1 10; "$kv" export joint.tsv
for id in 2 3; do "$kv" member add "$id=$(at $id)" --wait 30; done
stop KILL 2; stop KILL 3; "$kv" member promote 2 3 --timeout 2 || true; stop KILL 1

# A node that was never added.
start 5 empty --join; stop TERM 5

# What the old program finds in each write-ahead log.
for log in */log */*/log; do "$kv" log inspect --json "$log" >"$(dirname "$log").json"; done
tar --owner=0 --group=0 --numeric-owner -c -- * | gzip -9 >"$archive"
