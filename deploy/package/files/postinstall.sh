#!/bin/sh
# Containers start faster with the small plugin.
if [ "$(readlink /opt/cni/bin/causeway-cni)" = /usr/bin/clustermesh ]; then
    ln -sf /usr/bin/causeway-cni /opt/cni/bin/causeway-cni
fi

# After an upgrade, restart only the services that are running. The kernel keeps
# forwarding traffic meanwhile.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    systemctl try-restart causeway-kvstore causeway-agent || true
fi
