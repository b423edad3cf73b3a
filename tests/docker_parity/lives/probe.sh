#!/bin/sh
# A server that reports its start and its stop to the test. When it is told to stop, it finishes a job that needs its
# dependencies. SIGUSR2 makes it crash.
run=$(cat /proc/sys/kernel/random/uuid)

report() { echo "$SERVICE $run $*" >/witness/events; }

# Prints which run first wrote to a folder.
origin() {
    [ -s "$1/origin" ] || { mkdir -p "$1" && echo "$run" >"$1/origin" && sync -f "$1"; }
    cat "$1/origin"
}

finish() {
    report signal "$1"
    sleep 0.5
    job=done
    for name in $NEEDS; do
        timeout 2 wget -qO /dev/null "$name:8000/origin" || job=lost
    done
    report end $job
    exit 0
}

trap 'finish TERM' TERM
trap 'finish QUIT' QUIT
trap 'report end crashed; exit 1' USR2
[ -s /data/origin ] || sleep "$FIRST_START_S"
data=$(origin /data) layer=$(origin /www)
httpd -p 8000 -h /www
httpd -p 0.0.0.0:8002 -h /www
report start "$(hostname)" "$data" "$layer"
sleep 1d &
wait
