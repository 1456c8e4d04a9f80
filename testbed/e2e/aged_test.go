package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/conngen"
	"causeway/testbed/internal/releases"
)

var agedFullSize = flag.Bool("aged-full-size", false, "give the tests of idle connections tables of the default size")

// idleOptions applies the flag to a test-bed for surviveChurn.
func idleOptions(o testbed.Options) testbed.Options {
	if !*agedFullSize {
		o.MaxConnections = smallTables
	}
	return o
}

// surviveChurn keeps connections of every kind idle while a neighbor makes ten
// times as many as each table holds, some of them while the agent is down.
func (b agedBed) surviveChurn() {
	kinds := b.idleKinds()
	neighbor := b.ager(agedNode)
	conns := b.wantAlive("on the fresh node", b.openIdle(kinds...))
	stopBystander := b.startBystander()
	b.age(neighbor, testbed.AgeOptions{Turnover: 4})
	conns = append(conns, b.openIdle(kinds...)...)
	b.kill(agedAgent)
	b.age(neighbor, testbed.AgeOptions{Turnover: 3})
	b.start(agedAgent)
	b.age(neighbor, testbed.AgeOptions{Turnover: 3})
	stopBystander()
	b.wantAlive("after the churn", conns)
	// The neighbor may have gone over its share of FQDN addresses, which stays a
	// problem for a while.
	b.command("east/node1", "clustermesh", "status", "--wait", "3m")
}

func TestIdleConnectionsSurviveChurn(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	newAgedBed(t, idleOptions(testbed.Options{Nodes: 1, MasqueradeBPF: true})).surviveChurn()
}

func TestIdleConnectionsInEveryMode(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, o := range map[string]testbed.Options{
		"nftables": {},
		"ipv6":     {Underlay: testbed.UnderlayIPv6, MasqueradeBPF: true},
		"chained":  {Network: testbed.NetworkAzure},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newAgedBed(t, idleOptions(o)).surviveChurn()
		})
	}
}

func TestIdleConnectionsSurviveResizing(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newAgedBed(t, testbed.Options{Nodes: 1, MasqueradeBPF: true, MaxConnections: smallTables})
	kinds := b.idleKinds()
	neighbor := b.ager(agedNode)
	churn := testbed.AgeOptions{Connections: 8 * smallTables}
	b.age(neighbor, churn)
	var conns []idleConn
	for _, size := range []int{4 * smallTables, 500_000, smallTables} {
		conns = append(conns, b.openIdle(kinds...)...)
		b.configure(agedNode, func(c *agent.Config) { c.Maps.Connections = size })
		if got := b.resource("nat-connections").Capacity; got < size*9/10 || got > size*11/10 {
			t.Errorf("status reports a capacity of %d with maps.connections %d", got, size)
		}
		b.age(neighbor, churn)
		conns = b.wantAlive(fmt.Sprint("after resizing to ", size), conns)
	}
}

// Beyond its initial size, a table keeps connections in maps that the agent adds.
func TestIdleConnectionsInGrownTables(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newAgedBed(t, testbed.Options{Nodes: 1, MaxConnections: 250_000})
	kinds := b.idleKinds()
	neighbor := b.ager(agedNode)
	conns := b.openIdle(kinds...)
	b.holdOpen(100_000)
	for _, size := range []int{250_000, 1_000_000, 200_000} {
		conns = append(conns, b.openIdle(kinds...)...)
		b.configure(agedNode, func(c *agent.Config) { c.Maps.Connections = size })
		b.age(neighbor, testbed.AgeOptions{Connections: 30_000})
		conns = b.wantAlive(fmt.Sprint("after a restart with a limit of ", size), conns)
	}
	b.configureUnhealthy("east", func(c *agent.Config) { c.Maps.Connections = smallTables })
	b.waitPrinted("east/node1", `"resource-exhausted"`, "status", "-o", "json")
	b.wantAlive("far over the limit", conns)
}

// holdOpen has several pods under a policy leave about n connections to a cluster IP open.
func (b agedBed) holdOpen(n int) {
	const pods = 8
	var g *conngen.Generator
	for i := range pods {
		client := b.quietPod("east", "node1", fmt.Sprint("holder", i))
		b.apply("east", ciliumAbout(client.name, "ingress: [{}]"))
		if g == nil {
			g = b.generator(client, b.quietPod("east", "node1", "held"), conngen.Open)
		}
		g.NetNS = client.netns
		b.must(generate(b.Context(), g, n/pods, 128))
	}
	testenv.Succeeds(b.T, "status counts the open connections", func() error {
		if r := b.resource("nat-connections"); r.Used < n*9/10 {
			return fmt.Errorf("%+v, want about %d", r, n)
		}
		return nil
	})
}

func TestIdleConnectionsSurviveUpgradeAndRollback(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	t.Parallel()
	old := releases.Program(t, releases.Latest)
	b := newAgedBed(t, testbed.Options{Nodes: 1, MasqueradeBPF: true, MaxConnections: smallTables, Binary: old})
	current, err := realBinary()
	b.must(err)
	kinds := b.idleKinds()
	neighbor := b.ager(agedNode)
	churn := testbed.AgeOptions{Turnover: 3}
	b.age(neighbor, churn)

	var conns []idleConn
	for _, step := range []struct{ name, binary string }{
		{"the upgrade", current},
		{"the rollback", old},
		{"the second upgrade", current},
	} {
		conns = append(conns, b.openIdle(kinds...)...)
		b.kill(agedAgent)
		program{T: t, dir: b.bed.Dir()}.install(step.binary)
		b.start(agedAgent)
		b.age(neighbor, churn)
		conns = b.wantAlive("after "+step.name, conns)
	}
}

func TestAgeCommand(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	t.Parallel()
	b := newAgedBed(t, testbed.Options{Clusters: []string{"east"}, MaxConnections: smallTables})
	cli := program{T: t, path: b.bed.Internals().Binary(), dir: b.bed.Dir()}
	listings := func() []string {
		return []string{
			cli.run("testbed", "pod", "list", "-o", "json"),
			cli.run("service", "list", "--node", "east/node1"), cli.run("policy", "status", "--node", "east/node1"),
		}
	}
	b.wantPrinted(cli.run("testbed", "age", "east/node1", "--connections", "800", "--keep"), "2400 connections", "node-port")
	for _, listing := range listings() {
		b.wantPrinted(listing, "testbed-age")
	}
	b.wantPrinted(cli.run("bpf", "drops", "--node", "east/node1"), "denied by policy")

	var r testbed.AgeResult
	b.must(json.Unmarshal([]byte(cli.run("testbed", "age", "east/node2", "-o", "json")), &r))
	if r.Capacity != smallTables || len(r.Paths) != 5 || len(r.Paths[0].Outcomes) != 6 {
		t.Errorf("want a capacity of %d, five paths and six outcomes: %+v", smallTables, r)
	}
	testenv.Eventually(t, "its objects are gone", func() bool {
		return !strings.Contains(strings.Join(listings(), ""), "testbed-age")
	})
	for args, want := range map[string]string{
		"east/node3": "no node", "east": "CLUSTER/NODE", "east/node1 --connections 0": "at least 1",
	} {
		_, err := cli.try(append([]string{"testbed", "age", "--dir", cli.dir}, strings.Fields(args)...)...)
		b.wantPrinted(fmt.Sprint(err), want)
	}
}
