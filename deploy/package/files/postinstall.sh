#!/bin/sh
# After an upgrade, restart only the services that are running. The kernel keeps
# forwarding traffic meanwhile.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    systemctl try-restart causeway-kvstore causeway-agent || true
fi
