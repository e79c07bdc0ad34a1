#!/usr/bin/env bash
# Runs a three-node cluster on 127.0.0.1 until Ctrl-C. See docs/deploy/clustering.md.
#
#   deploy/local/cluster.sh BINARY DIRECTORY
#
# Node N keeps its data in DIRECTORY/nN/data and its log in DIRECTORY/nN/log. Users are defined in deploy/users.yaml.
# These are the ports of n1; n2 adds 1 and n3 adds 2, or 100 and 200 to 8090, 8082, 8081 and 9080.
# If one is in use, set PORT to move them all.
#
#             NATS  WebSocket  MQTT   AMQP   STOMP  Kafka  HTTP   REST   registry  console  cluster  monitoring
#   default   4222  4322       1883   5672   61613  9092   8090   8082   8081      9080     6222     8222
#   PORT=P    P     P+100      P+200  P+300  P+400  P+500  P+600  P+700  P+800     P+900    P+2000   P+4000
#
# SIGHUP starts a rolling restart with the current BINARY. The script's pid is in DIRECTORY/pid.
# Under nohup, a hangup of the terminal does the same.
set -euo pipefail
# Each node gets its own process group, so Ctrl-C reaches only this script, which signals each node once.
set -m

if (($# != 2)); then
    sed -n '/^#/!q; 1!s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
# Bash cannot trap a signal that was ignored at its start, as SIGHUP is under nohup.
trap : HUP
if [[ $(trap -p HUP) != *:* ]]; then
    if env --default-signal=HUP true 2>/dev/null; then
        exec env --default-signal=HUP "$BASH" "${BASH_SOURCE[0]}" "$@"
    fi
    echo "SIGHUP is ignored, so a rolling restart will not work." >&2
fi
users=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../users.yaml")
binary=$(realpath "$1")
mkdir -p "$2"
folder=$(realpath "$2")
port=${PORT:-4222}
if ((port == 4222)); then
    mqtt=1883 amqp=5672 stomp=61613 kafka=9092 http=8090 rest=8082 registry=8081 console=9080 step=100
else
    mqtt=$((port + 200)) amqp=$((port + 300)) stomp=$((port + 400)) kafka=$((port + 500))
    http=$((port + 600)) rest=$((port + 700)) registry=$((port + 800)) console=$((port + 900)) step=1
fi
nodes=(1 2 3)
peers=""
for n in "${nodes[@]}"; do
    peers+="${peers:+,}127.0.0.1:$((port + 2000 + n - 1))"
done

# Node numbers by process ID.
declare -A running=()
stop() {
    trap '' INT TERM HUP
    if ((${#running[@]})); then
        # A node may already have exited.
        kill -TERM "${!running[@]}" 2>/dev/null || true
        wait
    fi
    rm -f "$folder/pid"
}
trap stop EXIT
trap 'exit 0' INT TERM
is_restart_due=0
trap 'is_restart_due=1' HUP

start() {
    local n=$1 i=$(($1 - 1)) at=$((port + $1 - 1))
    mkdir -p "$folder/n$n"
    local command=(env MAINSTEM_NATS_WEBSOCKET_HOST=127.0.0.1
        "$binary" serve --config "$users" --server-name "n$n" --data-dir "$folder/n$n/data"
        --nats-host 127.0.0.1 --nats-port "$at" --websocket-port "$((at + 100))" --admin-port "$((at + 4000))"
        --mqtt-host 127.0.0.1 --mqtt-port "$((mqtt + i))" --amqp-host 127.0.0.1 --amqp-port "$((amqp + i))"
        --stomp-host 127.0.0.1 --stomp-port "$((stomp + i))" --kafka-host 127.0.0.1 --kafka-port "$((kafka + i))"
        --http-host 127.0.0.1 --http-port "$((http + i * step))" --rest-host 127.0.0.1 --rest-port "$((rest + i * step))"
        --registry-host 127.0.0.1 --registry-port "$((registry + i * step))"
        --console-host 127.0.0.1 --console-port "$((console + i * step))"
        --cluster-name local --cluster-listen "127.0.0.1:$((at + 2000))" --cluster-peers "$peers")
    "${command[@]}" >>"$folder/n$n/log" 2>&1 &
    running[$!]=$n
    echo "exec ${command[*]@Q}" >"$folder/n$n/start"
    echo "Started n$n: pid $!, log $folder/n$n/log"
}

# Stops a node and waits for it to exit.
end() {
    kill -TERM "$1" 2>/dev/null || true
    # A signal to this script interrupts `wait` while the node is still running.
    while kill -0 "$1" 2>/dev/null; do
        wait "$1" || true
    done
    unset "running[$1]"
}

is_well() {
    local line=""
    {
        printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3
        read -r -t 5 line <&3
    } 3<>"/dev/tcp/127.0.0.1/$((port + 4000 + $1 - 1))" || return 1
    [[ $line == *' 200 '* ]]
} 2>/dev/null

# Waits until all nodes are healthy; fails if one has exited.
await_all() {
    local pid
    for pid in "${!running[@]}"; do
        until is_well "${running[$pid]}"; do
            kill -0 "$pid" 2>/dev/null || return 1
            # Not in the foreground, where it would get Ctrl-C.
            sleep 0.2 &
            wait $! || true
        done
    done
}

restart() {
    local n pid
    for pid in "${!running[@]}"; do
        kill -0 "$pid" 2>/dev/null || unset "running[$pid]"
    done
    for n in "${nodes[@]}"; do
        [[ " ${running[*]} " == *" $n "* ]] || start "$n"
    done
    await_all || return 1
    for n in "${nodes[@]}"; do
        for pid in "${!running[@]}"; do
            [[ ${running[$pid]} != "$n" ]] || end "$pid"
        done
        start "$n"
        await_all || return 1
    done
    echo "All nodes were restarted."
}

echo $$ >"$folder/pid"
for n in "${nodes[@]}"; do
    start "$n"
done
row='%-6s%-11s%-7s%-7s%-7s%-7s%-7s%-7s%-7s%-10s%-11s%s\n'
echo
printf "$row" node host NATS MQTT AMQP STOMP Kafka HTTP REST registry WebSocket monitoring
for i in 0 1 2; do
    printf "$row" "n$((i + 1))" 127.0.0.1 $((port + i)) $((mqtt + i)) $((amqp + i)) $((stomp + i)) $((kafka + i)) \
        $((http + i * step)) $((rest + i * step)) $((registry + i * step)) $((port + 100 + i)) $((port + 4000 + i))
done
cat <<END

Console: http://127.0.0.1:$console/ (n2 and n3 serve it on ports $((console + step)) and $((console + 2 * step)))
Clients connect without credentials, or as guest/guest. Administration requires the system user:
    $binary cluster status --server nats://127.0.0.1:$port --user sys --password sys
Start a killed node:  bash $folder/nN/start
Rolling restart:      make restart (or kill -HUP $$)
Stop the cluster:     Ctrl-C
See docs/deploy/clustering.md.
END

is_ready=0
# The other nodes keep running if one is killed.
while ((${#running[@]})); do
    if ((is_restart_due)); then
        is_restart_due=0
        restart || echo "Rolling restart aborted: a node failed to start (see its log). The others keep running."
    fi
    sleep 1 &
    wait $! || true
    for pid in "${!running[@]}"; do
        ! kill -0 "$pid" 2>/dev/null || continue
        n=${running[$pid]} status=0
        wait "$pid" || status=$?
        unset "running[$pid]"
        echo "n$n exited with status $status. Last log line: $(tail -n 1 "$folder/n$n/log")"
        ((is_ready)) || echo "If a port is in use, move all ports: make cluster PORT=14222"
    done
    if ((!is_ready && ${#running[@]} == 3)) && is_well 1 && is_well 2 && is_well 3; then
        is_ready=1
        echo "The cluster is ready."
    fi
done
