#!/bin/sh
# A joined host that could not leave has kept its keys and state until now.
if [ "$1" = purge ] && [ -e /etc/causeway/group.json ]; then
    rm -rf /var/lib/causeway/* /etc/causeway/pki /etc/causeway/group.json
    rmdir /var/lib/causeway /etc/causeway 2>/dev/null || true
fi
