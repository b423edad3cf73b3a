#!/bin/sh
# Becomes the fairwayd of this host's current build, or of the one that an upgrade is trying (daemon/operations/upgrade/versions.py).
versions=/var/lib/fairway-versions
link=$versions/current
if [ -L $versions/trial ] && ! flock --shared --nonblock $versions/lock true; then
    link=$versions/trial
fi
build=$(readlink -e $link || readlink -f $versions/current)
# For the upgrade, which has to end this process even if it hangs in its first line.
read -r stat </proc/$$/stat
printf '%s\n' "$stat" "$build" "$@" >/run/fairwayd.started.new && mv /run/fairwayd.started.new /run/fairwayd.started
exec "$build/bin/fairwayd" "$@"
