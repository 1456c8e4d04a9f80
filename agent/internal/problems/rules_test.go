package problems

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/observe/api"
)

func TestStatusSaysWhatWaitsForLong(t *testing.T) {
	tables := tabletest.New(t)
	for _, test := range []struct {
		age  time.Duration
		want int
	}{{0, 0}, {time.Minute, 1}} {
		waits := table.NewRow(identity.Address{
			Cluster: "east", ClusterID: 1, Prefix: netip.MustParsePrefix("10.1.1.2/32"),
		})
		waits.Answer(&table.Status{Kind: table.Pending, At: time.Now().Add(-test.age)})
		txn := tables.DB.WriteTxn(tables.Addresses)
		if _, _, err := tables.Addresses.Insert(txn, waits); err != nil {
			t.Fatal(err)
		}
		txn.Commit()
		if problems := countRows(tables.DB.ReadTxn(), tables.Addresses, map[string]api.Table{},
			true); len(problems) != test.want {
			t.Errorf("a row that waits for %s: problems %q, want %d", test.age, problems, test.want)
		}
	}
}

// Backends on a node that is out of service are quarantined, including those
// added later. Nothing else changes.
func TestQuarantineFollowsLiveness(t *testing.T) {
	tables := tabletest.New(t)
	startDeriving(t, tables)
	quarantined := func(want string) {
		t.Helper()
		tabletest.Until(t, tables, tables.Targets, "quarantined are "+want, func(txn statedb.ReadTxn) bool {
			var got []string
			for row := range tables.Targets.All(txn) {
				if row.Object.Quarantined {
					got = append(got, row.Object.Address.String())
				}
			}
			return strings.Join(got, " ") == want
		})
	}
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.9"),
		tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends,
		tabletest.At(tabletest.Backend("east", 1, "10.1.1.2"), "node1"),
		tabletest.At(tabletest.Backend("west", 2, "10.2.1.2"), "node1"),
		tabletest.At(tabletest.Backend("west", 2, "10.2.2.2"), "node2"))
	tabletest.Until(t, tables, tables.Targets, "three targets", func(txn statedb.ReadTxn) bool {
		return tables.Targets.NumObjects(txn) == 3
	})
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", "node1", true))
	quarantined("10.2.1.2")
	tabletest.Put(t, tables, tables.Backends, tabletest.At(tabletest.Backend("west", 2, "10.2.1.3"), "node1"))
	quarantined("10.2.1.2 10.2.1.3")
	if problems := failOpenProblems(tables.DB.ReadTxn(), tables); len(problems) != 0 {
		t.Errorf("some are in service, and status says %+v", problems)
	}
	tabletest.Put(t, tables, tables.Liveness,
		tabletest.Dead("west", "node2", true),
		tabletest.Dead("east", "node1", true))
	quarantined("10.1.1.2 10.2.1.2 10.2.1.3 10.2.2.2")
	if problems := failOpenProblems(tables.DB.ReadTxn(), tables); len(problems) != 1 ||
		!strings.Contains(problems[0].Message(), "all 4 backends") {
		t.Errorf("all are out of service, and status says %+v", problems)
	}
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", "node1", false))
	quarantined("10.1.1.2 10.2.2.2")
	tabletest.Remove(t, tables, tables.Liveness, "east/node1")
	quarantined("10.2.2.2")
}

func TestStatusSaysWhichAddressHasNoBackendOfItsFamily(t *testing.T) {
	tables := tabletest.New(t)
	startDeriving(t, tables)
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.2", func(s *lb.Service) {
			s.ClusterIPs = append(s.ClusterIPs, netip.MustParseAddr("fd00:1::2"))
			s.ExternalIPs = []netip.Addr{netip.MustParseAddr("2001:db8::7")}
		}),
		tabletest.Shop("west", 2, "100.64.128.2", func(s *lb.Service) {
			s.ClusterIPs = append(s.ClusterIPs, netip.MustParseAddr("fd00:2::2"))
		}))
	tabletest.Put(t, tables, tables.Backends,
		tabletest.Backend("west", 2, "10.2.1.5"),
		tabletest.Backend("west", 2, "10.2.1.6"))
	tabletest.Until(t, tables, tables.Targets, "the backends are there", func(txn statedb.ReadTxn) bool {
		return strings.Contains(tabletest.Keys(txn, tables.Targets), "10.2.1.6")
	})
	want := []string{ // each address once, although an external one has two frontends
		"service default/shop: connections to [2001:db8::7]:80/TCP are refused because none of its 2 backends has an IPv6 address",
		"service default/shop: connections to [fd00:1::2]:80/TCP are refused because none of its 2 backends has an IPv6 address",
	}
	if problems := ipFamilyProblems(tables.DB.ReadTxn(), tables, "east"); !slices.Equal(problems.Messages(), want) {
		t.Errorf("problems are %q, want %q", problems, want)
	}
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "fd00:10:0:1::5"))
	tabletest.Until(t, tables, tables.Targets, "it has one", func(txn statedb.ReadTxn) bool {
		return strings.Contains(tabletest.Keys(txn, tables.Targets), "fd00:10:0:1::5")
	})
	if problems := ipFamilyProblems(tables.DB.ReadTxn(), tables, "east"); len(problems) != 0 {
		t.Errorf("with a backend of each family: %q", problems)
	}
}

// startDeriving runs the service deriver of east/node1 until the test ends.
func startDeriving(t *testing.T, tables *table.Tables) {
	node := identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}
	tabletest.Run(t, services.New(tables, node, nil, table.NewRefusals()).Run)
}

func TestUnsupportedNodes(t *testing.T) {
	tables := tabletest.New(t)
	add := func(cluster, name, release string, state identity.LivenessState) {
		tabletest.Put(t, tables, tables.Nodes, identity.Node{Cluster: cluster, Name: name, Release: release})
		if state != "" {
			tabletest.Put(t, tables, tables.Liveness, identity.Liveness{Cluster: cluster, Node: name, State: state})
		}
	}
	add("east", "current", version.Current(), identity.NodeAlive)
	add("east", "previous", version.Previous+"-dev", identity.NodeAlive)
	add("east", "dead", "0.5.0", identity.NodeDead)
	if got := unsupportedNodes(tables.DB.ReadTxn(), tables); len(got) != 0 {
		t.Fatalf("without a live old node: %q", got)
	}

	add("east", "stopped", "0.5.0", identity.NodeAgentDown)
	for i := range 5 {
		add("west", fmt.Sprint("node", i), "", "")
	}
	got := unsupportedNodes(tables.DB.ReadTxn(), tables)
	want := []string{
		"cluster east (stopped) runs 0.5.0, ",
		"cluster west (node0, node1, node2 and 2 more) runs a version before " + version.Previous,
	}
	if len(got) != len(want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	for i := range want {
		if !strings.Contains(got[i].Message(), want[i]) || !strings.Contains(got[i].Message(), "install "+version.Previous+" there first") {
			t.Errorf("got %q, want %q and what to install", got[i], want[i])
		}
	}
}
