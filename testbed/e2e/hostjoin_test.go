package e2e

import (
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Two hosts join on the direct path. The first reboots, and both leave.
func TestHostsJoinAndLeave(t *testing.T) {
	testenv.Default(t)
	parallel(t)
	b := newJoinBed(t, testbed.Options{})
	before1 := b.boot("vm1", testbed.MachineOptions{})
	before2 := b.boot("vm2", testbed.MachineOptions{})
	token := b.peeringToken()
	b.prints("vm1", token, "clustermesh join --group vms", "vm1 has joined the group vms")
	b.prints("vm1", token, "clustermesh join --group vms", "vm1 is in the group vms")
	b.addToGroup("vm1", "vm2")
	b.feed("vm1", token, `read -r token; journalctl >/tmp/journal
		! grep -rlF -D skip -e "$token" -e cmn1. /tmp/journal /etc/causeway /var/lib/causeway`)
	b.do(b.machines.Reboot, "vm1")
	b.comesTo("vm1", callShop, "east/shop")
	b.comesTo("vm2", callShop, "east/shop")

	b.rejects("vm1", "", "clustermesh leave", "still includes vm2")
	b.prints("vm2", "", "clustermesh leave", "vm2 has left")
	b.restored("vm2", before2)
	b.allHealthy("vm1")
	b.prints("vm1", "", "clustermesh leave", "disconnected from east")
	b.restored("vm1", before1)
	b.prints("vm1", "", "clustermesh leave", "nothing to do")
	b.allHealthy()
}

// A group behind NAT. The third cluster only dials out, so the group cannot reach it.
func TestHostGroupBehindNAT(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "haproxy")
	parallel(t)
	b := newJoinBed(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west"}, NodeCredentials: true}))
	all := []string{"vm1", "vm2", "vm3"}
	for _, name := range all {
		b.boot(name, testbed.MachineOptions{NAT: "office"})
	}
	b.rejects("vm1", b.on("west/node1", "clustermesh token create"), "clustermesh join", "west exposes no transit port")
	t.Log(b.feed("vm1", b.peeringToken(), "clustermesh join --group vms --introduce"))
	var together errgroup.Group
	for _, name := range all[1:] {
		token := b.on("vm1", "clustermesh node token "+name)
		together.Go(func() error { _, err := b.attempt(name, token, "clustermesh join"); return err })
	}
	if err := together.Wait(); err != nil {
		t.Fatal(err)
	}
	for _, name := range all {
		b.offer(name)
		b.works(name)
	}
	b.stage("another network", func(b joinBed) {
		before := b.boot("far", testbed.MachineOptions{NAT: "home"})
		b.rejects("far", b.on("vm1", "clustermesh node token far"), "clustermesh join", "cannot reach vm1")
		b.rejects("far", b.peeringToken(), "clustermesh join --group vms", "clustermesh node token far")
		b.restored("far", before)
	})
	b.stage("a second group with a scope", func(b joinBed) {
		b.prints("far", b.peeringToken(), "clustermesh join --export default", "far has joined the group far")
		b.offer("far")
		b.works("far")
		atStandIn := func(machine string) string {
			ip := b.on(machine, `clustermesh status --verbose | sed -n 's|.*pod CIDR \([0-9.]*\)/.*|\1|p'`)
			return "curl -sS -m 2 http://" + strings.TrimSpace(ip) + ":8080/"
		}
		for _, name := range []string{"vm1", "far"} {
			b.rejects("east/pod:client", "", atStandIn(name), "curl: (28)")
			b.comesTo(name, "clustermesh bpf drops", "host port is closed to peers")
		}
		b.do(b.machines.Readdress, "far")
		b.works("far")
		b.allHealthy("far")
		b.prints("far", "", "clustermesh leave", "disconnected from east")
	})
	b.stage("leave and return", func(b joinBed) {
		b.prints("vm3", "", "clustermesh leave", "vm3 has left")
		b.allHealthy("vm1")
		b.addToGroup("vm1", "vm3")
		b.offer("vm3")
		b.works("vm3")
	})
	b.stage("new address", func(b joinBed) {
		b.do(b.machines.Readdress, "vm2")
		b.works("vm2")
		b.allHealthy(all...)
	})
	b.stage("first host dies", func(b joinBed) {
		b.do(b.machines.Kill, "vm1")
		b.comesTo("east/pod:client", "for i in $(seq 30); do "+callSite+"; done", "vm2")
		// Longer than a lease, a NAT mapping and any failure detector.
		b.on("east/pod:client", "for i in $(seq 150); do "+callSite+"; sleep 0.5; done")
		b.works("vm2")
		b.works("vm3")
	})
	b.stage("reboot without the first host", func(b joinBed) {
		b.do(b.machines.Kill, "vm1") // for running this stage alone
		b.do(b.machines.Reboot, "vm3")
		b.serve("vm3")
		b.works("vm3")
		b.comesTo("east/pod:client", "for i in $(seq 30); do "+callSite+"; done", "vm2")
	})
	b.stage("first host returns at a new address", func(b joinBed) {
		b.do(b.machines.Readdress, "vm1")
		b.do(b.machines.Reboot, "vm1")
		b.serve("vm1")
		b.comesTo("vm1", "clustermesh node credentials", "vm2")
		for _, name := range all[1:] {
			b.Log(b.feed(name, b.on("vm1", "clustermesh node token "+name), "clustermesh join"))
		}
		b.allHealthy(all...)
		for _, name := range all {
			b.works(name)
		}
	})
	b.stage("first host leaves first", func(b joinBed) {
		b.prints("vm1", "", "clustermesh leave --force", "disconnected from east")
		b.wantPrinted(b.on("vm2", "clustermesh leave"), "the group was not notified", "vm2 has left")
		b.allHealthy()
	})
}

// A lone host without systemd, on the direct path.
func TestHostJoinFaults(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)
	b := newJoinBed(t, testbed.Options{})
	before := b.boot("vm1", testbed.MachineOptions{NoSystemd: true})
	natBefore := b.boot("far", testbed.MachineOptions{NAT: "office"})
	token := b.on(eastAgent, "clustermesh token create --export default --import default 2>/dev/null")
	b.stage("bad input", func(b joinBed) {
		b.rejects("vm1", token, `clustermesh join "$(cat)"`, "from stdin")
		b.rejects("vm1", token[:len(token)/2], "clustermesh join", "truncated")
		b.rejects("vm1", token, "clustermesh join --group east", "already has a cluster")
		b.rejects("vm1", token, "clustermesh join --group A_B", "--group")
		b.rejects("vm1", token, "clustermesh join --address 172.29.0.99", "not an address")
		b.rejects("vm1", token, "echo 'logLevel: loud' >/tmp/c; clustermesh join --config /tmp/c", "logLevel")
		b.rejects("vm1", token, "setpriv --reuid 65534 clustermesh join", "as root")
		b.rejects("vm1", "", "clustermesh join --resume", "has not joined")
		b.rejects("vm1", token, "mkdir -p /var/lib/causeway/kvstore; clustermesh join", "another installation")
		b.on("vm1", "rmdir /var/lib/causeway/kvstore")
		b.restored("vm1", before)
	})
	b.stage("no transit port", func(b joinBed) {
		b.rejects("far", token, "clustermesh join", "transit port")
		b.restored("far", natBefore)
	})
	b.stage("port in use", func(b joinBed) {
		b.on("far", "ip link add other up type vxlan dstport 4789 external")
		b.rejects("far", token, "clustermesh join", "4789")
		b.on("far", "ip link delete other")
		b.restored("far", natBefore)
	})
	b.stage("interrupted", func(b joinBed) {
		stop := func(signal, file string) string {
			return "cat >/tmp/token; clustermesh join </tmp/token & until [ -e " + file +
				" ]; do kill -0 $!; sleep 0.01; done; kill -" + signal + " $!; wait $!"
		}
		b.rejects("vm1", token, stop("TERM", "/var/lib/causeway/incarnation"), "rolling back")
		b.restored("vm1", before)
		b.rejects("vm1", token, stop("KILL", "/etc/causeway/pki/ca.crt"), "creating the group")
		b.rejects("vm1", token, stop("KILL", "/var/lib/causeway/incarnation"), "starting the agent")
	})
	b.wantPrinted(b.feed("vm1", token, "clustermesh join"), "vm1 has joined", "join --resume")
	b.offer("vm1")
	b.works("vm1")
	b.stage("rejected hosts", func(b joinBed) {
		b.rejects("far", token, "clustermesh join", "used")
		b.rejects("far", b.on("vm1", "clustermesh node token far"), "clustermesh join", "NAT changes")
		b.rejects("far", b.on("vm1", "clustermesh node token vm1"), "clustermesh join", "first host")
		b.rejects("vm1", b.peeringToken(), "clustermesh join --group other", "clustermesh leave")
		b.restored("far", natBefore)
	})
	b.stage("stop and resume", func(b joinBed) {
		b.on("vm1", "clustermesh leave --keep-state")
		if now := b.on("vm1", "cat /etc/resolv.conf"); !strings.HasPrefix(before, now) {
			b.Errorf("resolv.conf has %s", now)
		}
		b.on("vm1", "clustermesh join --resume")
		b.works("vm1")
	})
	b.stage("new address", func(b joinBed) {
		b.do(b.machines.Readdress, "vm1")
		b.works("vm1")
		b.allHealthy("vm1")
	})
	b.stage("reboot at a new address", func(b joinBed) {
		b.on("vm1", "echo clustermesh join --resume >/etc/rc.local")
		b.do(b.machines.Kill, "vm1")
		b.do(b.machines.Readdress, "vm1")
		b.do(b.machines.Reboot, "vm1")
		b.serve("vm1")
		b.works("vm1")
		b.allHealthy("vm1")
	})
	b.stage("leave and return", func(b joinBed) {
		b.prints("vm1", "", "clustermesh leave", "vm1 has left")
		b.feed("vm1", b.on(eastAgent, "clustermesh token create --export default --import default 2>/dev/null"),
			"clustermesh join")
		b.offer("vm1")
		b.works("vm1")
	})
}

// A group whose only host is lost starts over, as the manual says.
func TestLostGroupJoinsAgain(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)

	b := newJoinBed(t, testbed.Options{Clusters: []string{"east", "west"}})
	b.boot("old", testbed.MachineOptions{})
	b.prints("old", b.peeringToken(), "clustermesh join --group vms --introduce", "connected with east, west")
	b.do(b.machines.Remove, "old")

	for _, peer := range []string{eastAgent, "west/node1"} {
		b.on(peer, "clustermesh disconnect vms")
	}
	b.boot("vm1", testbed.MachineOptions{})
	token := b.peeringToken()
	b.wantPrinted(b.feed("vm1", token, "clustermesh join --group vms --introduce"), "warning: connected with east, but not with west")

	b.on("west/node1", "clustermesh peers forget vms")
	b.prints("vm1", b.peeringToken(), "clustermesh join --group vms --introduce", "west")
	b.comesTo("west/node1", "clustermesh peers | grep vms", "connected")
	b.allHealthy("vm1", "west/node1")

	b.rejects("vm1", token, "echo 'logLevel: debug' >/tmp/c; clustermesh join --config /tmp/c", "another value of logLevel")
}
