#!/bin/sh
# The entrypoint of every case: prints what this process sees, one fact a line, and then waits for a signal.
say() { sed "s/^/$1: /"; }
cgroup=/sys/fs/cgroup

{
    echo "$(printf '[%s]' "$0" "$@")" | say arguments
    tr '\0\n' '\n~' </proc/$$/environ | say environment
    grep -E '^(Uid|Gid|Groups|Umask|Cap...|NoNewPrivs|Seccomp|Cpus_allowed_list):' /proc/$$/status | say status
    stat -c '%n %a %u:%g' "$PWD" | say folder
    echo "$([ $$ = 1 ] && echo first || echo later)" | say process
    hostname | say hostname
    say domainname </proc/sys/kernel/domainname
    for file in hostname hosts resolv.conf; do
        grep -v '^#\|^$' /etc/$file | say $file-file
        stat -c '%n %a %u:%g' /etc/$file | say file
    done
    stat -c '%N' /etc/mtab 2>/dev/null | say file
    ls -A / | say root
    tail -n +2 /proc/$$/limits | say limit
    say oom_score_adj </proc/$$/oom_score_adj
    # Target and flags; of a tmpfs also its options.
    awk '{ print $5, $6, ($(NF - 2) == "tmpfs" ? "tmpfs " $NF : "") }' /proc/$$/mountinfo | say mount
    stat -c '%n %F %t:%T %a %u:%g' /dev/* | say device
    ip -o link | awk '{ sub(/[@:].*/, "", $2); print $2 }' | say interface
    ip route | awk '$1 == "default" { print $1 }' | say route
    for name in net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range net/core/somaxconn net/ipv4/ip_forward \
        net/ipv4/tcp_keepalive_time kernel/shmmax kernel/msgmax kernel/sem fs/mqueue/msg_max; do
        echo "$name $(cat /proc/sys/$name)"
    done | say sysctl
    for name in memory/memory.limit_in_bytes memory/memory.memsw.limit_in_bytes memory/memory.soft_limit_in_bytes \
        cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us cpu/cpu.shares pids/pids.max devices/devices.list \
        memory.max memory.swap.max memory.low cpu.max cpu.weight pids.max; do
        cat $cgroup/$name 2>/dev/null | sed "s|^|${name#*/} |"
    done | say cgroup
} 2>&1 | cat
for number in 0 1 2; do
    echo "stream: $number $(readlink /proc/$$/fd/$number | sed 's/:.*//')"
done
[ -t 0 ] && stty size 2>&1 | say terminal
# What the case itself asks; it may have to wait for its neighbours.
[ -f "/cases/$CASE" ] && sh "/cases/$CASE" 2>&1 | say run
for name in HUP INT QUIT USR1 USR2 TERM WINCH; do
    trap "echo signal: $name; exit 0" $name
done
echo "end: of the report"
while :; do
    sleep 1000 &
    wait
done
