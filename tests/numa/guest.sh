#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the emulated machine of two_nodes_test.py. It prints what it sees as lines
# "fact NAME VALUE", and the test judges them.
/bin/busybox --install -s /bin
export PATH=/opt:/bin HOME=/tmp
trap 'poweroff -f' EXIT
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t cgroup2 cgroup /sys/fs/cgroup
ip link set lo up
mkfifo /tmp/ask /tmp/answer
echo

url=http://127.0.0.1:8080
fact() { echo "fact $name.$1 $(echo "$2" | tr '\n' ' ')"; }
ask() { echo "$1" >/tmp/ask && cat /tmp/answer; }

step() {
  wget -qO- --header 'Content-Type: application/json' $url/v1/completions \
    --post-data "{\"prompt\": [$1], \"max_tokens\": 1, \"temperature\": 0, \"logprobs\": 2}"
}
workers() { wget -qO- $url/metrics | awk '/^kvasir_engine_workers/ { print $2 }'; }

# watched PHASE TOKENS: a step with these tokens, and who has read which pages in it.
watched() {
  ask watch
  fact "$1_answer" "$(step "$2")"
  fact "$1" "$(ask report)"
}

# shrunk COUNT: takes the workers' cores until at most so many are left, and watches a step of these.
shrunk() {
  ask contend >/dev/null
  for token in $(seq "${1}70" "${1}89"); do
    [ "$(workers)" -le "$1" ] && break
    step "$token" >/dev/null
  done
  fact "shrunk_$1_workers" "$(workers)"
  watched "shrunk_$1" 300
}

# run NAME LAUNCHER MODEL OPTION...
run() {
  local name="$1" launcher="$2" model="$3" server
  shift 3
  $launcher env LD_PRELOAD=/opt/libwatch_pages.so kvasir serve "/$model.gguf" --ctx 64 --max-batch 1 \
    --max-batch-tokens 16 --kv-disk off "$@" >/tmp/log 2>&1 &
  server=$!
  while kill -0 $server && ! wget -qO /dev/null $url/health 2>/dev/null; do sleep 0.5; done
  fact log "$(cat /tmp/log)"
  kill -0 $server || return
  fact huge_kib "$(awk '/AnonHugePages/ { print $2 }' /proc/$server/smaps | sort -n | tail -n 1)"
  fact interleaved "$(grep interleave:0-1 /proc/$server/numa_maps | head -n 3)"
  watched decode 300
  [ "$model" = small ] || watched prefill "$(seq -s , 400 412)"
  [ "$name" != shrinking ] || { shrunk 6 && shrunk 2; }
  fact cpus "$(awk '/Cpus_allowed_list/ { print $2 }' /proc/$server/task/*/status)"
  fact workers "$(wget -qO- $url/metrics | awk '/^kvasir_engine_(max_)?workers/ { print $2 }')"
  kill -9 $server
  wait $server
}

run experts "" experts
run dense "" dense
run auto "" small
run shrinking "" small --threads 8
run off "" small --numa off
run cached "" small --numa distribute --cache-weights /tmp/weights
# Without mbind, the weights cannot be exempt from the kernel's balancing, which moves them on a timer.
echo 0 >/proc/sys/kernel/numa_balancing
run forbidden forbid_policies small
echo 1 >/proc/sys/kernel/numa_balancing
run uneven "numactl --physcpubind 0-2 --membind 0,1" small --numa numactl
run isolate "" small --numa isolate
run one_node "numactl --cpunodebind 1" small
run membind "numactl --membind 1" small
run interleave "numactl --interleave all" small

echo +cpuset >/sys/fs/cgroup/cgroup.subtree_control
mkdir /sys/fs/cgroup/second
echo 1 >/sys/fs/cgroup/second/cpuset.mems
echo $$ >/sys/fs/cgroup/second/cgroup.procs
run cpuset "" small
