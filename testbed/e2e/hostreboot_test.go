package e2e

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const (
	onlyClientPolicy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: site}, spec: {
  podSelector: {matchLabels: {app: site}},
  ingress: [{from: [{podSelector: {matchLabels: {app: admitted, io.cilium.k8s.policy.cluster: east}}}]}]}}`
	// globalServiceOf takes a name and more of its spec.
	globalServiceOf = `{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {service.cilium.io/global: "true"}},
  spec: {%s ports: [{port: 8080}]}}
---
`
	outsideSlice = `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 8080}],
  metadata: {name: db, labels: {kubernetes.io/service-name: db}}, endpoints: [{addresses: [%s]}]}`
	// startContainer calls the CNI plugin as a runtime does.
	startContainer = `ip netns add box 2>/dev/null || true
		echo '{"cniVersion": "1.0.0", "name": "box", "type": "causeway-cni"}' |
			CNI_COMMAND=ADD CNI_CONTAINERID=box CNI_NETNS=/run/netns/box CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin \
			CNI_ARGS='CAUSEWAY_NAMESPACE=default;CAUSEWAY_LABELS=app=box' /opt/cni/bin/causeway-cni
		setsid -f nsenter --net=/run/netns/box clustermesh testbed serve --name $(hostname) >/dev/null 2>&1`
	callBox = "curl -sS -m 2 http://100.64.64.78:8080/"
	callDB  = "curl -sS -m 2 http://100.64.64.79:8080/"
)

// servedBy waits until many calls in a row succeed, and reach exactly these machines.
func (b joinBed) servedBy(call, machines string) {
	b.Helper()
	b.comesTo("east/pod:admitted", "all=$(for i in $(seq 20); do "+call+` || exit; done)
		echo by $(echo "$all" | grep -o 'vm[0-9]' | sort -u).`, "by "+machines+".")
}

// keepCalling repeats calls that must not fail, until stop is called.
func (b joinBed) keepCalling(calls ...string) (stop func()) {
	var stopped atomic.Bool
	var callers sync.WaitGroup
	for _, call := range calls {
		callers.Go(func() {
			for !stopped.Load() {
				if _, err := b.attempt("east/pod:admitted", "", "date +%T.%N; "+call+"; sleep 0.1"); err != nil {
					b.Error(err)
				}
			}
		})
	}
	return func() { stopped.Store(true); callers.Wait() }
}

// vm1 has the group's etcd, and is down. vm2 and vm3 each have an exposed port, a
// container and a forwarder to vm9, which runs no agent.
func TestHostRebootsWithoutEtcd(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "haproxy", "nsenter")
	parallel(t)
	b := newJoinBed(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west"}, NodeCredentials: true}))
	b.pod(testbed.PodSpec{
		Cluster: "east", Node: "node1", Name: "admitted", Labels: map[string]string{"app": "admitted"},
		Command: []string{"sleep", "infinity"},
	})
	for _, name := range []string{"vm1", "vm2", "vm3", "vm9"} {
		b.boot(name, testbed.MachineOptions{NAT: "office"})
	}
	b.serve("vm9")
	db := strings.Fields(b.on("vm9", "hostname -I"))[0]
	join := "echo 'cluster: {externalBackendCIDRs: [" + db + "/32]}' >/tmp/c; clustermesh join --config /tmp/c"
	b.feed("vm1", b.peeringToken(), join+" --group vms --introduce")
	b.feed("vm1", onlyClientPolicy, "clustermesh policy apply -f -")
	for _, name := range []string{"vm2", "vm3"} {
		b.feed(name, b.on("vm1", "clustermesh node token "+name), join)
		b.offer(name)
		b.on(name, "clustermesh network create box --namespace default; "+startContainer)
	}
	b.feed(eastAgent, fmt.Sprintf(globalServiceOf+globalServiceOf, "box", "clusterIP: 100.64.64.78,",
		"db", "clusterIP: 100.64.64.79,"), "clustermesh service apply -f -")
	b.feed("vm1", fmt.Sprintf(globalServiceOf+globalServiceOf+outsideSlice, "box", "selector: {app: box},", "db", "", db),
		"clustermesh service apply -f -")
	allServe := func(b joinBed) {
		b.Helper()
		b.servedBy(callSite, "vm2 vm3")
		b.servedBy(callBox, "vm2 vm3")
		b.servedBy(callDB, "vm9")
		b.comesTo("vm3", callShop, "east/shop")
		b.on("east/pod:client", "! (for i in $(seq 20); do "+callSite+" & done; wait) | grep vm")
	}
	allServe(b)
	b.on("vm1", "clustermesh kvstore backup /root/vms.json")
	b.do(b.machines.Kill, "vm1")
	b.comesTo("vm3", "clustermesh endpoint list", ".external")

	// reboot expects no failed call while vm3 returns without its servers.
	reboot := func(b joinBed) {
		b.do(b.machines.Kill, "vm3")
		b.servedBy(callSite, "vm2")
		defer b.keepCalling(callSite, callBox, callDB)()
		b.do(b.machines.Reboot, "vm3")
		b.comesTo("vm3", "clustermesh status --verbose || true", "etcd of cluster vms")
		b.comesTo(eastAgent, "clustermesh status --verbose | grep ^vms/vm3", "alive")
		b.servedBy(callSite, "vm2")
		b.servedBy(callBox, "vm2")
	}
	b.stage("reboot", func(b joinBed) {
		reboot(b)
		b.comesTo("vm3", callShop, "east/shop")
		b.serve("vm3")
		b.on("vm3", startContainer)
		allServe(b)
		b.comesTo("vm3", "clustermesh endpoint list", ".external")
		b.comesTo("vm3", "curl -sS -m 2 http://box.default.svc.cluster.local:8080/", "vm2")
		b.on("vm2", "clustermesh drain")
		defer b.on("vm2", "clustermesh drain --undo")
		b.servedBy(callBox, "vm3")
		b.servedBy(callDB, "vm9")
	})
	b.stage("failed health check", func(b joinBed) {
		b.on("vm3", `kill $(ss -Hltnp 'sport = 8080' | sed 's/.*pid=\([0-9]*\).*/\1/')`)
		b.servedBy(callSite, "vm2")
		b.serve("vm3")
		b.servedBy(callSite, "vm2 vm3")
	})
	b.stage("reboot without saved state", func(b joinBed) {
		b.on("vm3", "rm -r /var/lib/causeway/last-known")
		reboot(b)
		b.serve("vm3")
		b.comesTo("vm3", "clustermesh service exposed", "waiting for this cluster's etcd")
		b.comesTo("vm2", "clustermesh status --verbose || true", "has restarted")
		b.servedBy(callSite, "vm2")
		b.servedBy(callBox, "vm2")
		b.servedBy(callDB, "vm9")
	})
	b.stage("etcd returns", func(b joinBed) {
		b.do(b.machines.Reboot, "vm1")
		b.allHealthy("vm1", "vm2", "vm3")
		b.on("vm3", startContainer)
		allServe(b)
	})
	b.stage("restored etcd", func(b joinBed) {
		b.on("vm1", "systemctl stop causeway-kvstore; rm -r /var/lib/causeway/kvstore")
		reboot(b)
		b.serve("vm3")
		b.on("vm3", startContainer)
		allServe(b)
		b.on("vm1", "systemctl start causeway-kvstore")
		b.comesTo("vm1", "clustermesh kvstore restore /root/vms.json", "")
		allServe(b)
		b.allHealthy("vm1", "vm2", "vm3")
		allServe(b)
	})
}
