#!/bin/sh
# A server that reports its start, its stop and its failed requests to the test. When it is told to stop, it finishes a
# job that needs its dependencies. Files in /witness tell it to crash, or to check its dependencies.
read -r run </proc/sys/kernel/random/uuid

report() { echo "$SERVICE $run $*" >/witness/events; }

# Prints which run first wrote to a folder.
origin() {
    [ -s "$1/origin" ] || { mkdir -p "$1" && echo "$run" >"$1/origin" && sync "$1/origin" "$1"; }
    cat "$1/origin"
}

# Like many clients, it tries only the first address of a name.
get() { timeout 10 wget -qO /dev/null "$1/origin"; }

reaches() { nslookup -type=a "$1." 127.0.0.11 >/dev/null && get "$1:8000" && get "$1:8002"; }

check() {
    tries=0
    for name in $NEEDS; do
        until reaches "$name"; do
            [ $((tries += 1)) -lt 60 ] || return 1
            sleep 0.5
        done
    done
}

finish() {
    report signal "$1"
    sleep 0.5
    job=done
    for name in $NEEDS; do
        get "$name:8000" || job=lost
    done
    report end $job
    exit 0
}

trap 'finish TERM' TERM
trap 'finish QUIT' QUIT
[ -s /data/origin ] || sleep "$FIRST_START_S"
data=$(origin /data) layer=$(origin /www)
httpd -p 8000 -h /www
httpd -p 0.0.0.0:8002 -h /www
report start "$(hostname)" "$data" "$layer"
while :; do
    read -r order subject </witness/order
    [ -z "$SAVES" ] || echo "$order" >>/www/saved
    if [ "$order $subject" = "crash $run" ]; then
        report end crashed
        exit 1
    elif [ "$order" = check ] && [ "$subject" != "$checked" ]; then
        checked=$subject
        check && report checked well || report checked badly
    elif [ "$order" = load ] || [ "$order" = crash ]; then
        for name in $NEEDS; do
            { get "$name:8002" || report failed "$name"; } &
        done
    fi
    read -rt 0.25 _ <>/witness/silence # sleeps without a process
done
