package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// cloudInit is a member's first boot. The token is on stdin.
const cloudInit = `cat >/etc/systemd/system/site.service <<END
[Service]
ExecStart=clustermesh testbed serve --name %H
KillSignal=SIGKILL
[Install]
WantedBy=multi-user.target
END
systemctl enable --now site
clustermesh join
clustermesh service expose default/site --port 8080`

// launch starts a member, and waits until it serves. ip may be the zero value.
func (b joinBed) launch(name, token string, ip netip.Addr) {
	b.Helper()
	b.boot(name, testbed.MachineOptions{Reuse: ip})
	b.feed(name, token, cloudInit)
	b.comesTo("east/pod:client", callSite, `"`+name+`"`)
}

// inResponses is how a machine appears in its server's responses. A copy has its
// original's host name.
func (b joinBed) inResponses(machine string) string { return `"` + b.addressOf(machine).String() + ":" }

// terminate shuts a machine down cleanly, and returns its address.
func (b joinBed) terminate(name string) netip.Addr {
	b.Helper()
	ip := b.addressOf(name)
	_, _ = b.attempt(name, "", "systemctl poweroff") // The shutdown may end the command.

	b.eventually(name+" is off", func() string {
		if _, err := b.attempt(name, "", "true"); err == nil || !strings.Contains(err.Error(), "is off") {
			return "it is running"
		}
		return ""
	})
	b.do(b.machines.Remove, name)

	return ip
}

// callSiteInALoop sends requests until the returned function is called, which fails the
// test if one has failed.
func (b joinBed) callSiteInALoop() (stop func() (responses string)) {
	dir := b.TempDir()
	b.on("east/pod:client", fmt.Sprintf(`cd %s; setsid -f sh -c 'until [ -e stop ]; do
		curl -sS -m 5 http://100.64.64.77:8080/ 2>&1 || date +"failed at %%T"; sleep 0.1; done >log; touch done' >/dev/null 2>&1`, dir))

	return func() string {
		b.Helper()
		b.comesTo("east/pod:client", "cd "+dir+"; touch stop; ls", "done")
		log := b.on("east/pod:client", "cat "+dir+"/log")

		b.Logf("%d requests succeeded", strings.Count(log, `"client"`))
		if strings.Contains(log, "failed") {
			b.Errorf("requests failed:\n%s", b.on("east/pod:client", "grep -B1 failed "+dir+"/log"))
		}
		return log
	}
}

// One token runs an autoscaling group: 20 members come and go, on three addresses.
func TestAutoscalingGroup(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)

	b := newJoinBed(t, testbed.Options{})
	b.boot("first", testbed.MachineOptions{})
	b.feed("first", b.peeringToken(), "clustermesh join --group vms")
	token := b.on("first", "clustermesh node token workers --reusable --remove-after 20s")

	member := func(i int) string { return fmt.Sprint("worker", i) }
	b.launch(member(1), token, netip.Addr{})
	b.launch(member(2), token, netip.Addr{})

	stop := b.callSiteInALoop()
	var free netip.Addr
	for i := 3; i <= 20; i++ {
		b.launch(member(i), token, free)
		free = b.terminate(member(i - 2))
	}
	stop()

	b.stage("a live member keeps its name", func(b joinBed) {
		before := b.boot("other", testbed.MachineOptions{})
		b.rejects("other", token, "clustermesh join --name worker20", "already has a member named worker20")
		b.rejects("other", token, "clustermesh join --name first", "first host")
		b.restored("other", before)
	})
	b.stage("a clone stays out", func(b joinBed) {
		stop := b.callSiteInALoop()
		b.boot("clone", testbed.MachineOptions{CopyOf: member(20)})
		b.comesTo("clone", "clustermesh status --verbose || true", "is a copy of vms/worker20 at "+b.addressOf(member(20)).String())
		b.on("east/pod:client", "for i in $(seq 40); do "+callSite+"; done")
		b.prints("clone", "", "clustermesh leave", "the group vms was not changed")
		if strings.Contains(stop(), b.inResponses("clone")) {
			b.Error("the clone has served a request")
		}

		b.works(member(20))
		b.do(b.machines.Remove, "clone")
	})
	b.stage("nothing remains", func(b joinBed) {
		b.do(b.machines.Remove, member(19)) // without a shutdown
		b.terminate(member(20))

		for place, lists := range map[string]string{
			"first":   "clustermesh node credentials; clustermesh node list; clustermesh service list -o json; ip route",
			eastAgent: "clustermesh node list; clustermesh service list -o json; clustermesh peers -o json",
		} {
			b.comesTo(place, "{ "+lists+"; } >/tmp/$$; grep 'worker[0-9]' /tmp/$$ || echo no member; rm /tmp/$$", "no member")
		}

		// The first members' CIDRs are free again.
		b.launch(member(21), token, free)
		b.prints(member(21), "", "clustermesh status --verbose", "pod CIDR")
		b.allHealthy("first", member(21))
	})
	b.stage("a removed member returns", func(b joinBed) {
		b.do(b.machines.Kill, member(21))
		b.comesTo("first", "clustermesh node credentials | grep -c worker21 || true", "0")
		b.do(b.machines.Reboot, member(21))
		b.works(member(21))
	})
	b.stage("revocation", func(b joinBed) {
		b.prints("first", "", "clustermesh node token workers --revoke", "revoked")
		b.rejects("other", token, "clustermesh join", "token")
		b.works(member(21))
	})
}

// A restored snapshot of a lone host has the group's CA, and all of its peerings.
func TestCopyOfAFirstHost(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)

	b := newJoinBed(t, testbed.Options{})
	b.boot("vm1", testbed.MachineOptions{})
	b.feed("vm1", b.peeringToken(), cloudInit)
	b.works("vm1")

	stop := b.callSiteInALoop()
	for _, name := range []string{"staging", "spare"} {
		b.boot(name, testbed.MachineOptions{CopyOf: "vm1"})
		b.comesTo(name, "clustermesh status --verbose || true", fmt.Sprintf("at %s is a copy of vm1/vm1 at %s", b.addressOf(name), b.addressOf("vm1")))
	}
	b.rejects("spare", "", "clustermesh join --replace", "power it off first")
	b.prints("staging", "", "clustermesh leave", "was not changed")
	b.allHealthy("vm1")
	if responses := stop(); strings.Count(responses, `"client"`) != strings.Count(responses, b.inResponses("vm1")) {
		t.Error("a copy has served a request")
	}

	b.do(b.machines.Kill, "vm1")
	b.wantPrinted(b.on("spare", "clustermesh join --replace"), "never start it again")
	b.comesTo("east/pod:client", callSite, b.inResponses("spare"))
	b.comesTo("spare", callShop, fromShop)
	b.allHealthy("spare")
}

// A member's snapshot replaces it, and the original returns all the same.
func TestCopyReplacesAMember(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)

	b := newJoinBed(t, testbed.Options{})
	b.boot("first", testbed.MachineOptions{})
	b.feed("first", b.peeringToken(), "clustermesh join --group vms")
	b.launch("vm2", b.on("first", "clustermesh node token vm2"), netip.Addr{})

	b.boot("restored", testbed.MachineOptions{CopyOf: "vm2"})
	b.comesTo("restored", "clustermesh status --verbose || true", "is a copy of vms/vm2")
	b.do(b.machines.Kill, "vm2")
	b.on("restored", "clustermesh join --replace")
	b.comesTo("east/pod:client", callSite, b.inResponses("restored"))
	b.allHealthy("restored", "first")

	stop := b.callSiteInALoop()
	b.do(b.machines.Reboot, "vm2")
	b.comesTo("vm2", "clustermesh status --verbose || journalctl -u causeway-agent", "was replaced")
	b.on("east/pod:client", "for i in $(seq 100); do "+callSite+"; done")
	b.prints("vm2", "", "clustermesh leave", "another machine is vm2 now")

	b.allHealthy("restored", "first")
	b.comesTo("first", "clustermesh node credentials", b.addressOf("restored").String())
	if strings.Contains(stop(), b.inResponses("vm2")) {
		t.Error("the original has served a request")
	}
}
