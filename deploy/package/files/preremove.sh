#!/bin/sh
# This also runs on upgrades. On removal, dpkg passes "remove" and rpm passes 0.
if [ "$1" = remove ] || [ "$1" = 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl stop causeway-agent causeway-kvstore || true
        systemctl disable causeway-agent causeway-kvstore || true
    fi
fi
