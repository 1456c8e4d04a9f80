#!/bin/sh
# The next version may be one without the small plugin. rpm has removed that file by now.
# dpkg does so later, but then runs the next version's postinstall script.
if [ "$(readlink /opt/cni/bin/causeway-cni)" = /usr/bin/causeway-cni ] && [ -e /usr/bin/clustermesh ]; then
    if [ "$1" = upgrade ] || [ ! -e /usr/bin/causeway-cni ]; then
        ln -sf /usr/bin/clustermesh /opt/cni/bin/causeway-cni
    fi
fi

# A joined host that could not leave has kept its keys and state until now.
if [ "$1" = purge ] && [ -e /etc/causeway/group.json ]; then
    rm -rf /var/lib/causeway/* /etc/causeway/pki /etc/causeway/group.json
    rmdir /var/lib/causeway /etc/causeway 2>/dev/null || true
fi
