#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the emulated machine of soft_roce_test.py. It prints what it sees as lines
# "fact NAME VALUE", and the test judges them.
/bin/busybox --install -s /bin
export PATH=/opt:/bin
trap 'poweroff -f' EXIT
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
modprobe -a crc32-pclmul dummy rdma_rxe ib_uverbs

host=192.0.2.1
ip link set lo up
ip link add eth0 type dummy
ip link set eth0 mtu 9000 up
ip address add $host/24 dev eth0
rdma link add rxe0 type rxe netdev eth0
echo

fact() { echo "fact $1 $(echo "$2" | tr '\n' ' ')"; }
metric() { wget -qO- http://$host:9400/metrics | grep -F "kvasir_node_$1 " | tail -n 1 | cut -d ' ' -f 2; }
packets() { cat /sys/class/infiniband/rxe0/ports/1/hw_counters/rcvd_pkts; }
loopback_bytes() { cat /sys/class/net/lo/statistics/tx_bytes; }
bench() { kvasir bench store --kv-remote node://$host:7400 --block 48K --size 13M --json "$@" 2>&1; }

# run NAME OPTION...: a benchmark, with what the device and TCP have carried meanwhile.
run() {
  local name="$1" packets_before bytes_before
  shift
  packets_before=$(packets)
  bytes_before=$(loopback_bytes)
  fact "$name" "$(bench --rounds 2 "$@")"
  fact "${name}_packets" $(($(packets) - packets_before))
  fact "${name}_tcp_bytes" $(($(loopback_bytes) - bytes_before))
}

fact wrong_device "$(kvasir store --rdma rxe7 2>&1; echo "exit $?")"

UCX_TLS=rc,tcp UCX_NET_DEVICES=rxe0:1,eth0 kvasir store --listen $host:7400 --metrics-port 9400 \
  --memory 128M --store-password word >/tmp/node.log 2>&1 &
node=$!
until grep -qs 'keeping KV' /tmp/node.log; do
  kill -0 $node || break
  sleep 0.1
done
fact node_log "$(cat /tmp/node.log)"

run stranger --rdma rxe0
run option --rdma rxe0 --store-password word
fact stored "$(metric stored_blocks_total)"
fact sent "$(metric sent_blocks_total)"

UCX_TLS=rc,tcp UCX_NET_DEVICES=rxe0:1,eth0 bench --rounds 500 --size 1G --store-password word >/tmp/long.log &
client=$!
while kill -0 $client && [ "$(metric stored_blocks_total)" -lt 540 ]; do sleep 0.01; done
fact connections "$(metric 'transport_connections{transport="rdma"}')"
# The benchmark's own port for plain TCP is on 127.0.0.1.
fact listening "$(netstat -ltn | awk '/LISTEN/ && $4 !~ /^127/ { print $4 }' | sort)"
kill -9 $node
wait $client
fact killed "exit $? $(cat /tmp/long.log)"
