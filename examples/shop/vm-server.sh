#!/bin/sh
# Run as root on a VM. Serves its host name on 127.0.0.1:8080, until a reboot or
# "systemctl stop example-stock". See docs/use/hosts.md#add-a-vm.
systemd-run --collect --unit example-stock --property RuntimeDirectory=example-stock \
	sh -c 'cd /run/example-stock && hostname >index.html && exec python3 -m http.server --bind 127.0.0.1 8080'
