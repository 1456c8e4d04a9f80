package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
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
	b.now(callShop, fromShop)
	b.now("curl -sSi -m 3 shop.default.svc.clusterset.local", fromShop)
	b.now("dig +short +tcp AAAA shop.default.svc.cluster.local", "fd00:")
	b.now("dig +short SRV _http._tcp.shop.default.svc.cluster.local", " 80 shop.default.svc.cluster.local.")
	b.now("dig none.default.svc.cluster.local", "NXDOMAIN")
	b.now("curl -sS -m 3 www.example.com", "the outside")
	b.now("dig +short +tcp www.example.com", b.outside.String())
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
		b.now("grep Uid /proc/"+server+"/status", "64735")
		b.sh("echo nameserver %s >/etc/resolv.conf", b.outside) // as a DHCP client does
		b.soon(callShop, fromShop)
	})
	b.step("other machines are refused", func(b namesBed) {
		vm, err := b.machines.Get("vm1")
		if err != nil {
			b.Fatal(err)
		}
		b.command("east/kvstore", "ip", "route", "add", "169.254.1.53", "via", vm.Address.String())
		b.rejects("east/kvstore", "", "dig +time=2 +tries=1 @169.254.1.53 shop.default.svc.cluster.local", "timed out")

		b.sh("systemctl stop causeway-agent; nft delete table inet causeway-host")
		defer b.sh("systemctl start causeway-agent; clustermesh status --wait 1m")
		b.rejects("east/kvstore", "", "dig +time=2 +tries=1 @169.254.1.53 shop.default.svc.cluster.local", "timed out")

		// The server itself does not rely on the guard.
		b.sh("rm -f /sys/fs/bpf/causeway/links/outside-ingress")
		b.comesTo("east/kvstore", "dig @169.254.1.53 shop.default.svc.cluster.local", "REFUSED")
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
		b.soon(callShop, fromShop)
	})
	b.step("nsswitch", func(b namesBed) {
		b.sh("sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")
		b.soon("clustermesh status --verbose", "/etc/nsswitch.conf")
		b.sh("sed -i 's/^hosts:.*/hosts: files mdns4_minimal [NOTFOUND=return] dns/' /etc/nsswitch.conf; %s", healthy)
		b.checkNames()
	})
	b.step("systemd-resolved", func(b namesBed) {
		b.sh(`printf '[Resolve]\nDNS=%s\nFallbackDNS=\nMulticastDNS=yes\n' >/etc/systemd/resolved.conf
			systemd-sysusers; systemctl daemon-reload; systemctl restart dbus; systemctl enable --now systemd-resolved
			ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf`, b.outside)
		b.soon(callShop, fromShop)
		b.checkNames()
		b.now("grep -c nameserver /etc/resolv.conf", "1")
		b.now("resolvectl default-route causeway-dns", ": no")
		b.sh("systemctl stop causeway-agent; systemctl restart systemd-resolved")
		b.checkNames()
		b.sh("systemctl start causeway-agent; %s", healthy)
		for _, damage := range []string{"resolvectl revert causeway-dns", "ip link del causeway-dns"} {
			b.sh("%s; resolvectl flush-caches", damage)
			b.soon(callShop, fromShop)
		}
	})
	b.step("reboot", func(b namesBed) {
		b.do(b.machines.Reboot, namesVM)
		b.soon(callShop, fromShop)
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

// checkExportedNames exports the pods of the Kubernetes Service shop/web.
func checkExportedNames(a appsBed, b joinBed, machine string) {
	_, err := a.shell(`set -e; k="kubectl --context east -n shop"
		$k expose service web --name exported --target-port $($k get service web -o jsonpath='{.spec.ports[0].targetPort}')
		$k expose service web --name members --cluster-ip None
		for name in exported members; do
			echo '{"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": {"name": "'$name'"}}' | $k apply -f -
		done`)
	port, portErr := a.shell("kubectl --context east -n shop get endpointslices -l kubernetes.io/service-name=web " +
		"-o jsonpath='{.items[0].ports[0].port}'")
	if err != nil || portErr != nil {
		b.Fatal(err, portErr)
	}
	for _, domain := range []string{"clusterset.local", "cluster.local"} {
		b.comesTo(machine, "curl -sS -m 2 exported.shop.svc."+domain+"/hostname", "web")
		b.comesTo(machine, "curl -sS -m 2 members.shop.svc."+domain+":"+string(port)+"/hostname", "web")
	}
}
