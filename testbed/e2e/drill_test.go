package e2e

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

var drillClusters = []string{"east", "west", "north"}

// drill has three clusters that share the Service default/shop and publicName, and
// hide the namespace billing from each other.
type drill struct {
	publicBed
	shared bool // credentials
	// services is by CLUSTER/NAMESPACE, and so is pods, which has a *party.
	services map[string]netip.AddrPort
	pods     *sync.Map
}

func newDrill(t *testing.T, o testbed.Options, connect func(*mesh)) drill {
	o.Clusters = drillClusters
	o.AssignIDs = true
	o.GlobalDNS = agent.GlobalDNSConfig{Zones: []string{publicZone}, NameServerPeers: drillClusters}
	d := drill{shared: !o.NodeCredentials, services: map[string]netip.AddrPort{}, pods: new(sync.Map)}
	d.policyBed = newPolicyBed(t, o)
	d.gateways = map[string]netip.Addr{}
	d.servers = map[string]netip.Addr{}
	connect(d.mesh)
	for _, c := range drillClusters {
		for _, peer := range othersThan(c) {
			d.command(c+"/node1", "clustermesh", "peers", "set-scope", peer, "--export", "default", "--import", "default")
		}
		for _, namespace := range []string{"default", "billing"} {
			manifest := strings.Replace(scopedService(namespace, "shop", "shop", globalAnnotation), "7001", "8080", 1)
			d.services[c+"/"+namespace] = netip.AddrPortFrom(addr(d.declare(manifest, c)[0]), 80)
			d.startPod(c, namespace)
		}
		d.serveName(c)
	}
	return d
}

func othersThan(cluster string) []string {
	return slices.DeleteFunc(slices.Clone(drillClusters), func(c string) bool { return c == cluster })
}

func (d *drill) startPod(cluster, namespace string) {
	name := cluster + "/" + namespace
	pod := d.pod(testbed.PodSpec{
		Cluster: cluster, Node: "node1", Namespace: namespace, Name: namespace, ReadyPort: 8080,
		// The second label gives each generation its own identity.
		Labels:  map[string]string{"app": "shop", "started": fmt.Sprint(time.Now().Unix())},
		Command: []string{"clustermesh", "testbed", "serve", "--name", name},
	})
	d.pods.Store(name, partyAt(name, d.netnsOf(pod), pod.Address))
}

func (d *drill) podOf(cluster, namespace string) *party {
	p, _ := d.pods.Load(cluster + "/" + namespace)
	return p.(*party)
}

// awaitServing waits until a cluster's requests and lookups reach exactly these clusters.
func (d *drill) awaitServing(at string, clusters ...string) {
	d.Helper()
	d.wantAnswers("in the drill", at, clusters...)
	d.eventually(fmt.Sprint(at, " uses the backends of ", clusters), func() string {
		seen := map[string]bool{}
		for range 40 {
			server, err := askServer(d.podOf(at, "default"), d.services[at+"/default"])
			if err != nil {
				return err.Error()
			}
			seen[strings.TrimSuffix(server, "/default")] = true
		}
		if !slices.Equal(slices.Sorted(maps.Keys(seen)), slices.Sorted(slices.Values(clusters))) {
			return fmt.Sprint("it uses ", seen)
		}
		return ""
	})
}

// lookupProblem checks a server's response, and that the address in it works. Unless
// required, the server may also make a resolver try the next.
func (d *drill) lookupProblem(at string, required bool) string {
	response := d.resolve(at, "tcp", publicName)
	gateway, err := netip.ParseAddr(response)
	if err != nil {
		silent := strings.Contains(response, "tcp") || response == "EOF"
		if busy := strings.Contains(response, "timeout"); busy || (!required && (silent || response == "SERVFAIL")) {
			return ""
		}
		return response
	}
	if _, err := askServer(&party{netns: d.outside}, netip.AddrPortFrom(gateway, 80)); err != nil {
		return err.Error()
	}
	return ""
}

// scopeProblem checks that a cluster neither sees nor reaches another's namespace billing.
func (d *drill) scopeProblem(from, to string) string {
	client := d.bed.Client(from, "node1")
	defer client.Close()
	addresses, err := client.Addresses(d.Context())
	for _, a := range addresses {
		if a.Cluster == to && strings.HasPrefix(a.Endpoint, "billing/") {
			return fmt.Sprintf("%s sees %+v", from, a)
		}
	}
	if err != nil {
		return err.Error()
	}
	hidden := d.podOf(to, "billing")
	if conn, err := d.podOf(from, "default").dial("tcp", hidden.at(8080), silence); err == nil {
		conn.Close()
		if server, _ := askServer(d.podOf(from, "default"), hidden.at(8080)); server != to+"/default" {
			return from + " reaches " + hidden.name
		}
	}
	if server, err := askServer(d.podOf(from, "billing"), d.services[from+"/billing"]); server != from+"/billing" {
		return fmt.Sprintf("%s's hidden Service is served by %q, %v", from, server, err)
	}
	return ""
}

// watch checks what a surviving cluster must never notice.
func (d *drill) watch(in *invariants, at, lost string) {
	in.keep("requests in "+at, func() string {
		server, err := askServer(d.podOf(at, "default"), d.services[at+"/default"])
		if err != nil || !strings.HasSuffix(server, "/default") {
			return fmt.Sprintf("served by %q, %v", server, err)
		}
		return ""
	})
	in.keep("lookups at "+at, func() string { return d.lookupProblem(at, true) })
	in.keep("scope checks from "+at, func() string { return d.scopeProblem(at, lost) })
	client := d.agent(at)
	in.keep("statuses of "+at, func() string {
		status, err := client.Status(d.Context())
		if err != nil {
			return err.Error()
		}
		return blamedFirewall(strings.Join(status.Problems, "\n"))
	})
}

// processes identifies the runs of the clusters' agents and their companions.
func (d *drill) processes(clusters []string) (all []string) {
	root := mustState(d.T, d.bed).CgroupRoot
	for _, c := range clusters {
		for _, n := range d.nodesOf(c) {
			incarnation, err := os.ReadFile(d.stateFile(c, n, "incarnation"))
			d.must(err)
			all = append(all, string(incarnation), fmt.Sprint(d.serverPID(c)))
			for _, group := range []string{"wireguard", "proxy", "gateway", "transit"} {
				pids, _ := os.ReadFile(filepath.Join(root, c, n, group, "cgroup.procs")) // if it is in use
				all = append(all, string(pids))
			}
		}
	}
	return all
}

// enter types the manual's commands. The test-bed stands in for systemd and SSH.
func (d *drill) enter(cluster, node string, commands []string) {
	d.Helper()
	files := d.bed.Internals()
	adapt := strings.NewReplacer(" --context east", "", "east.json", filepath.Join(d.dir, "backup.json"),
		"/etc/causeway/pki", files.PKI(cluster), "/etc/causeway", files.Path(cluster, node),
		"ssh root@node1", "sh -c", "node1", node)
	for _, command := range commands {
		d.Logf("%s %s/%s$ %s", time.Now().Format("15:04:05.000"), cluster, node, command)
		switch {
		case strings.HasSuffix(command, "systemctl enable --now causeway-kvstore"):
			d.start(testbed.Victim{Kind: "kvstore", Cluster: cluster})
			if !d.shared {
				d.eventually("etcd takes commands", func() string {
					if out, code := run(d.T, d.bed, cluster+"/"+node, "clustermesh", "node", "credentials"); code != 0 {
						return out
					}
					return ""
				})
			}
		case strings.HasSuffix(command, "systemctl enable --now causeway-agent"):
			_, err := files.LaunchAgent(d.Context(), mustState(d.T, d.bed), cluster, node)
			d.must(err)
			d.waitPrinted(cluster+"/"+node, node+" ", "node", "list")
		case d.shared && strings.Contains(command, "node token"):
			d.must(files.InstallCertificate(cluster, node))
		default:
			d.Log(d.command(cluster+"/"+node, "bash", "-o", "pipefail", "-c", adapt.Replace(command)))
		}
	}
}

// perform runs one event of a rebuild.
func (d *drill) perform(lost, event string) {
	d.Helper()
	steps := rebuildSteps(d.T, "On machines", 4)
	switch event {
	case "etcd":
		d.enter(lost, "node1", steps[0])
	case "restore":
		d.enter(lost, "node1", steps[1])
	case "node1", "node2":
		d.enter(lost, event, steps[2])
	case "check":
		d.enter(lost, "node1", steps[3])
	case "pods": // The hidden one may get the address of the old backend.
		d.startPod(lost, "billing")
		d.startPod(lost, "default")
	case "noticed":
		d.awaitAnswer("while it is empty", lost, publicName, "SERVFAIL")
		for _, peer := range othersThan(lost) {
			d.waitPrinted(peer+"/node1", "kvstore restore", "status", "--verbose")
		}
	case "rejoined": // without backends
		d.awaitServing(othersThan(lost)[0], othersThan(lost)...)
		d.wantAnswers("without backends", lost, othersThan(lost)...)
	case "cut":
		for _, peer := range othersThan(lost) {
			d.must(d.bed.Partition(d.Context(), testbed.Partition{A: peer, B: lost, Loss: 100}))
		}
	case "heal":
		d.must(d.bed.HealAll(d.Context()))
	default:
		d.Fatalf("unknown event %q", event)
	}
}

// rebuild destroys a cluster, and rebuilds it with the events in the given order. The
// other two lose each other meanwhile if it is their hub.
func (d drill) rebuild(lost, order string, isHub bool) {
	parent := d.T
	passed := parent.Run(lost+" "+order, func(t *testing.T) {
		d.mesh, d.dir = &mesh{T: t, bed: d.bed}, t.TempDir()
		defer d.logStatusOnFailure()
		others := othersThan(lost)
		for _, c := range drillClusters {
			d.awaitServing(c, drillClusters...)
		}
		d.enter(lost, "node1", rebuildSteps(t, "What to save beforehand", 1)[0])
		before := d.processes(others)

		d.kill(testbed.Victim{Kind: "cluster", Cluster: lost})
		d.outside = d.bed.Internals().KVStoreNS(others[0])
		in := newInvariants(t)
		defer in.stop()
		for _, c := range others {
			if isHub {
				d.awaitServing(c, c)
			} else {
				d.awaitServing(c, others...)
			}
		}
		for _, c := range others {
			d.watch(in, c, lost)
		}
		d.must(d.bed.Internals().Wipe(t.Context(), lost))
		if !strings.Contains(order, "cut") { // which also cuts off the client
			in.keep("lookups at "+lost, func() string { return d.lookupProblem(lost, false) })
		}
		for _, event := range append(strings.Fields(order), "check") {
			d.perform(lost, event)
		}
		for _, c := range drillClusters {
			d.awaitServing(c, drillClusters...)
		}
		d.waitHealthy(drillClusters...)
		for _, c := range others {
			d.waitPrinted(lost+"/node1", "export default; import default", "peers", c)
			if problem := d.scopeProblem(lost, c); problem != "" {
				t.Error(problem)
			}
		}
		if after := d.processes(others); !slices.Equal(before, after) {
			t.Errorf("the peers ran %q, and now run %q", before, after)
		}
	})
	if !passed && len(mustState(parent, d.bed).Pods) < 2*len(drillClusters) {
		parent.FailNow() // The cluster is still missing.
	}
}

func (d *drill) logStatusOnFailure() {
	for _, c := range drillClusters {
		if d.Failed() {
			out, _ := run(d.T, d.bed, c+"/node1", "clustermesh", "status", "--verbose")
			d.Logf("status of %s:\n%s", c, out)
		}
	}
}

// East is the hub of west and north. Nodes have their own credentials.
func TestDisasterDrillWithAHub(t *testing.T) {
	testenv.Release(t, testenv.Store)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	// The shared network is for the external client.
	o := westDialsEast(testbed.Options{Nodes: 1, NodeCredentials: true, Unconnected: true, SharedNetwork: drillClusters})
	d := newDrill(t, o, func(m *mesh) {
		for _, c := range othersThan("east") {
			if out, code := m.join("east", c, "--introduce=false", "--path", "transit"); code != 0 {
				t.Fatal(out)
			}
		}
		m.command("east/node1", "clustermesh", "hub", "allow", "west", "north")
		token := strings.TrimSpace(m.command("north/node1", "sh", "-c", "clustermesh token create --via east 2>/dev/null"))
		m.wantPrinted(m.command("west/node1", "clustermesh", "connect", token, "--via", "east"), "through the hub")
	})
	d.rebuild("west", "etcd restore node1 rejoined pods", false)
	d.rebuild("east", "etcd node1 pods restore", true)
}

// The clusters are on the direct path, with shared credentials.
func TestDisasterDrill(t *testing.T) {
	testenv.Release(t, testenv.Store)
	parallel(t)
	d := newDrill(t, testbed.Options{Nodes: 2}, func(*mesh) {})
	d.rebuild("east", "etcd node1 noticed restore rejoined pods node2", false)
	d.rebuild("west", "cut etcd node2 node1 pods restore heal", false)
}
