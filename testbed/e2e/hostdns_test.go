package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// publicIPService has a cluster IP that peers reject.
const publicIPService = `apiVersion: v1
kind: Service
metadata:
  name: %s
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: %s}
spec:
  clusterIP: 198.51.100.%d
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

func (b namesBed) checkNames() {
	b.Helper()
	b.asked.Clear()
	b.prints(curlShop, fromShop)
	b.prints("curl -sSi -m 3 shop.default.svc.clusterset.local", fromShop)
	b.prints("dig +short +tcp AAAA shop.default.svc.cluster.local", "fd00:")
	b.prints("dig +short SRV _http._tcp.shop.default.svc.cluster.local", " 80 shop.default.svc.cluster.local.")
	b.prints("dig none.default.svc.cluster.local", "NXDOMAIN")
	b.prints("curl -sS -m 3 www.example.com", "the outside")
	b.prints("dig +short +tcp www.example.com", b.outside.String())
	for name := range b.asked.Range {
		if strings.Contains(name.(string), ".svc.") {
			b.Errorf("the outside name server was asked for %s", name)
		}
	}
}

func TestHostDNS(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)
	b := newNamesBed(t, "systemd-resolved libnss-mdns")
	const healthy = "clustermesh status --wait 1m"
	const server = "$(cat /sys/fs/cgroup/causeway/host-dns/cgroup.procs)"
	b.step("resolv.conf", func(b namesBed) {
		b.checkNames()
		b.prints("grep Uid /proc/"+server+"/status", "64735")
		b.sh("echo nameserver %s >/etc/resolv.conf", b.outside) // as a DHCP client does
		b.soon(curlShop, fromShop)
	})
	b.step("other machines are refused", func(b namesBed) {
		vm, err := testbed.MachinesOf(b.bed).Get("vm1")
		b.must(err)
		b.command("east/kvstore", "ip", "route", "add", "169.254.1.53", "via", vm.Address.String())
		if problem := b.lacks("east/kvstore", "dig @169.254.1.53 shop.default.svc.cluster.local", "REFUSED"); problem != "" {
			b.Error(problem)
		}
	})
	b.step("unusable cluster IPs", func(b namesBed) {
		for i, l7 := range []string{"disabled", "enabled"} {
			b.declare("east/node1", fmt.Sprintf(publicIPService, l7, l7, i+1))
			b.soon("dig +short "+l7+".default.svc.cluster.local", "247.")
			b.soon("curl -sSi -m 3 "+l7+".default.svc.cluster.local", fromShop)
			b.command("east/node1", "clustermesh", "service", "delete", "default/"+l7)
			b.soon("dig "+l7+".default.svc.cluster.local", "NXDOMAIN")
		}
	})
	b.step("restarts", func(b namesBed) {
		b.sh("systemctl stop causeway-agent")
		b.checkNames()
		b.sh(`(systemctl start causeway-agent; %s || true; touch /run/started) &
			until [ -e /run/started ]; do getent hosts shop.default.svc.cluster.local; done`, healthy)
		b.sh("systemctl stop causeway-agent; kill -9 %s", server)
		b.soon("curl -sS -m 3 www.example.com", "the outside")
		b.sh("systemctl start causeway-agent; %s; kill -9 %s", healthy, server)
		b.soon(curlShop, fromShop)
	})
	b.step("nsswitch", func(b namesBed) {
		b.sh("sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")
		b.soon("clustermesh status", "/etc/nsswitch.conf")
		b.sh("sed -i 's/^hosts:.*/hosts: files mdns4_minimal [NOTFOUND=return] dns/' /etc/nsswitch.conf; %s", healthy)
		b.checkNames()
	})
	b.step("systemd-resolved", func(b namesBed) {
		b.sh(`printf '[Resolve]\nDNS=%s\nFallbackDNS=\nMulticastDNS=yes\n' >/etc/systemd/resolved.conf
			systemd-sysusers; systemctl daemon-reload; systemctl restart dbus; systemctl enable --now systemd-resolved
			ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf`, b.outside)
		b.soon(curlShop, fromShop)
		b.checkNames()
		b.prints("grep -c nameserver /etc/resolv.conf", "1")
		b.prints("resolvectl default-route causeway-dns", ": no")
		b.sh("systemctl stop causeway-agent; systemctl restart systemd-resolved")
		b.checkNames()
		b.sh("systemctl start causeway-agent; %s", healthy)
		for _, damage := range []string{"resolvectl revert causeway-dns", "ip link del causeway-dns"} {
			b.sh("%s; resolvectl flush-caches", damage)
			b.soon(curlShop, fromShop)
		}
	})
	b.step("reboot", func(b namesBed) {
		b.must(testbed.MachinesOf(b.bed).Reboot(b.Context(), "vm1"))
		b.soon(curlShop, fromShop)
		b.sh(healthy)
		b.checkNames()
	})
	b.step("scope", func(b namesBed) {
		b.command("east/node1", "clustermesh", "peers", "set-scope", "vms", "--export", "other")
		b.soon("dig shop.default.svc.cluster.local", "NXDOMAIN")
	})
	b.step("leave", func(b namesBed) {
		// Now the agent configures both.
		b.sh("echo nameserver %s >/etc/original; cp --remove-destination /etc/original /etc/resolv.conf", b.outside)
		b.soon("cat /etc/resolv.conf", "127.0.0.153")
		b.sh("clustermesh leave; diff /etc/original /etc/resolv.conf")
		if left := b.sh("resolvectl domain; ip address; ss -lntu"); strings.Contains(left, "causeway-dns") || strings.Contains(left, "127.0.0.153") {
			b.Errorf("something is left:\n%s", left)
		}
	})
}
