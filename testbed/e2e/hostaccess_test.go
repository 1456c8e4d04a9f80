package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The server is on vm2, and its administrator works on vm1.
func TestHostAccess(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "socat")
	parallel(t)
	b := newJoinBed(t, testbed.Options{})
	b.boot("vm1", testbed.MachineOptions{})
	before := b.boot("vm2", testbed.MachineOptions{NoSystemd: true})
	b.feed("vm1", b.peeringToken(), "clustermesh join --group vms")
	b.stage("a firewall drops the tunnel's packets", func(b joinBed) {
		b.on("vm2", `nft 'add table inet fw; add chain inet fw in { type filter hook input priority 0; }
			add rule inet fw in udp dport 4789 drop'`)
		b.rejects("vm2", b.on("vm1", "clustermesh node token vm2"), "clustermesh join", "port 4789")
		b.on("vm2", "nft delete table inet fw")
		b.restored("vm2", before)
	})
	b.feed("vm2", b.on("vm1", "clustermesh node token vm2"), "clustermesh join")
	b.offer("vm2")
	b.works("vm2")

	const client = "east/pod:client"
	own := strings.TrimSpace(b.on("vm2", `clustermesh status --verbose | sed -n 's|.*, address \([0-9.]*\),.*|\1|p'`)) + ":8080"
	callOwn := "curl -sS -m 2 " + own
	datagram := func(to string) string { return "echo datagram | socat -t 1 - UDP:" + to + " | grep datagram" }
	b.stage("flows and troubleshoot", func(b joinBed) {
		b.comesTo("vm1", "clustermesh flows site", "east: default/")
		b.comesTo("vm1", "clustermesh observe --to-pod default/site-vm2", "east/default/client")
		for _, place := range []string{"vm1", eastAgent} {
			b.comesTo(place, "clustermesh troubleshoot service/default/site", "default/site: ok")
		}
		b.rejects("vm1", "", "cd /tmp; clustermesh bundle --all-nodes", "vm2: this request is not relayed")
	})
	b.stage("the host's own IP", func(b joinBed) {
		b.prints(client, "", callOwn, "vm2")
		b.comesTo(client, datagram(own), "datagram")
		b.on("vm2", `nft 'add table inet fw; add chain inet fw in { type filter hook input priority 0; }
			add rule inet fw in ip daddr `+strings.TrimSuffix(own, ":8080")+` iifname "eth0" tcp dport 8080 drop'`)
		b.rejects(client, "", callOwn, "curl: (28)")
		b.comesTo("vm2", datagram("shop.default.svc.cluster.local:80"), "datagram")
	})
	const closed = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {}}}"
	b.stage("the first policy holds when apply returns", func(b joinBed) {
		b.rejects("vm1", closed, "clustermesh policy try -f -", "default/client")
		b.prints("vm1", closed, "clustermesh policy apply --timeout 4m -f -", "created")
		b.rejects(client, "", callSite, "curl: (28)")
		b.prints("vm1", "", "clustermesh policy list", "enforced")
		b.comesTo("vm1", "clustermesh policy drops", "default/client")
		b.comesTo("vm1", "clustermesh troubleshoot service/default/site || true", "default/closed denies")
		b.prints("vm1", closed, "clustermesh policy delete -f -", "deleted")
		b.prints(client, "", callSite, "vm2")
	})
	b.stage("without the agent", func(b joinBed) {
		const agent = ` $(grep -alP '^[^\0]*clustermesh\0agent\0' /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3)`
		b.on("vm2", "kill -STOP"+agent)
		defer b.on("vm2", "kill -CONT"+agent)
		b.wantPrinted(b.feed("vm1", closed, "clustermesh policy apply --timeout 1s -f -"), "may not be enforced", "vm2")
		b.rejects("vm1", "", "clustermesh policy list", "pending")
		b.rejects("vm1", "", "clustermesh flows", "vm2: unreachable")
		b.rejects(client, "", callOwn, "curl: (28)")
	})
	b.on("vm2", `clustermesh leave; test ! -e /run/causeway; test ! -e /var/log/causeway.log`)
}
