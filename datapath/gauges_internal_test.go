package datapath

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
)

// withoutGauge says why maps have no gauge. A name with parentheses is a Go function
// that describes or creates a map. A name in backticks must be a resource in sizing.md.
var withoutGauge = []struct{ maps, reason string }{
	{"nat conn_more_nat", "reported by Connections as `nat-connections`"},
	{"masquerades conn_more_masq", "reported by Connections as `masqueraded-connections`"},
	{"policy_conns conn_more_policy", "reported by Connections as `policy-connections`"},
	{"policy_detours conn_more_detour", "reported by Connections as `redirected-connections`"},
	{"conn_ledgers conn_holders conn_rejections pin() grow() addExtension()", "parts of those four tables"},
	{"conn_settings", "their limits, the ranges and sequences of `nat-ports`, flags, and the rate limit of native samples"},
	{"masquerade_queue", "always empty; see skew06.go"},
	{
		"addresses backends slots cluster_slots frontends outside_frontends services splits",
		"sized by a setting, and reported by MapUsage and the problem map-full",
	},
	{
		"former_identities hidden_sockets sidecars pod_links policy_subjects udp_shares",
		"one entry per pod, and as large as `pod-ips`",
	},
	{"socket_backends tcp_peers udp_sockets udp_later udp_direct", "stored in each socket, without a limit for the node"},
	{"attempts", "needed only during a handshake; an eviction delays a move"},
	{"origins", "needed only for a round trip between two nodes, and always full of old ones"},
	{"left_neighbors", "addresses that SYNs have left; a pod's ARP requests keep those in use"},
	{"move_counts", "counters for the frontends that have had a move"},
	{"dual_peers", "a cache of socket lookups, which each outgoing packet refills"},
	{"translations", "a cache of socket storage"},
	{"fragmented early refused flow_datagrams", "needed only between a packet's fragments, and always full of old ones"},
	{"guard_contacts", "a cache, which each outgoing packet refills"},
	{"unmasqueraded masquerade_ips host_guard", "the node's own configuration and subnets; a failed write is the agent's error"},
	{"intercepts", "several times the pod IPs of the largest Kubernetes cluster; a failed write is a problem in status"},
	{"flow_events", "its losses are counted, and reported with the flows"},
	{"parked_packets", "a ring whose entries are needed only for a round trip between two nodes"},
	{"underlay_fragments sent_packets", "a cache in which each entry replaces an earlier one"},
	{"compact_peers", "what does not fit uses VXLAN"},
	{"echo_answers", "a ring that holds replies to the agent's own probes"},
	{"native_paths native_sources native_messages", "what does not fit stays tunneled, with a reason in status"},
	{"policy_cache native_cache", "valid for one jiffy; a miss costs an evaluation"},
	{"scratch policy_work cut_work", "scratch space"},
	{
		"drops flow_counters flow_limits learned_counts map_losses nameCountersSpec() " +
			"layout outside_used gateway_used redirects_used policy_epoch address_leases auth_roles peer_scopes open_ports " +
			"l7_listeners gateway_listeners policy_programs balancer_program mover_program handover_stage",
		"arrays with an entry for every possible key",
	},
	{"faults paths redirects routers", "the test-bed's fault injection"},
	{"PinNamespace()", "only a mount point"},
	{"answersSpec()", "it is policy_answers: `dns-answers`"},
	{"pinNew() replacePinned() enlarge()", "they create maps that are declared elsewhere"},
}

func TestEveryMapIsAccountedFor(t *testing.T) {
	sizing, err := os.ReadFile("../docs/use/sizing.md")
	if _, noSource := os.Stat("generate.go"); noSource != nil {
		t.Skip("the virtual machines have no source tree")
	}
	must(t, err)
	found := allMaps(t)
	accounted := map[string]bool{}
	wantRow := func(resource string) {
		if !bytes.Contains(sizing, []byte("\n| "+resource+" |")) {
			t.Errorf("sizing.md has no row for the resource %s", resource)
		}
	}
	for _, g := range (&Datapath{Maps: &Maps{}, scopes: &ScopeMap{}}).gauges(nil) {
		accounted[g.pin] = true
		wantRow("`" + g.resource + "`")
	}
	for _, group := range withoutGauge {
		for _, resource := range regexp.MustCompile("`[^`]+`").FindAllString(group.reason, -1) {
			wantRow(resource)
		}
		for name := range strings.FieldsSeq(group.maps) {
			if found[name] == "" || accounted[name] {
				t.Errorf("withoutGauge lists %s, which does not exist or is accounted for twice", name)
			}
			accounted[name] = true
		}
	}
	for name, file := range found {
		if !accounted[name] {
			t.Errorf("%s in %s needs a gauge in gauges.go, or a reason in withoutGauge", name, file)
		}
	}
}

// allMaps returns a file for each map in the module's BPF objects, and for each Go
// function that makes one.
func allMaps(t *testing.T) map[string]string {
	found := map[string]string{}
	must(t, filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != ".." && (d.Name()[0] == '.' || d.Name() == "node_modules"):
			return fs.SkipDir
		case strings.HasSuffix(path, "_bpfel.o"):
			spec, err := ebpf.LoadCollectionSpec(path)
			must(t, err)
			for name := range spec.Maps {
				if name[0] != '.' { // Sections hold global variables.
					found[strings.TrimSuffix(name, slotSuffix)] = path
				}
			}
		case strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go"):
			for _, name := range mapMakers(t, path) {
				found[name] = path
			}
		}
		return nil
	}))
	return found
}

func mapMakers(t *testing.T, path string) (names []string) {
	source, err := os.ReadFile(path)
	must(t, err)
	if !bytes.Contains(source, []byte(`cilium/ebpf"`)) {
		return nil
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
	must(t, err)
	for _, decl := range file.Decls {
		name := filepath.Base(path)
		if f, ok := decl.(*ast.FuncDecl); ok {
			name = f.Name.Name + "()"
		}
		for node := range ast.Preorder(decl) {
			var used ast.Expr
			switch n := node.(type) {
			case *ast.CompositeLit:
				used = n.Type
			case *ast.CallExpr:
				used = n.Fun
			}
			if selector, ok := used.(*ast.SelectorExpr); ok {
				switch types.ExprString(selector) {
				case "ebpf.MapSpec", "ebpf.NewMap", "ebpf.NewMapWithOptions":
					names = append(names, name)
				}
			}
		}
	}
	return names
}

func TestMapsAreCountedSparingly(t *testing.T) {
	one := func() uint64 { return 1 }
	for _, c := range []struct {
		name  string
		gauge gauge
		age   time.Duration
		want  bool
	}{
		{"unchanged", gauge{writes: one, writesAt: 1}, time.Hour, false},
		{"changed", gauge{writes: one}, time.Minute, true},
		{"just counted", gauge{}, time.Second, false},
		{"large", gauge{took: time.Second}, time.Minute, false},
		{"with a new loss", gauge{lost: one}, time.Second, true},
	} {
		c.gauge.usage.Capacity = 1
		if got := c.gauge.isDue(c.gauge.at.Add(c.age)); got != c.want {
			t.Errorf("%s: due is %t", c.name, got)
		}
	}
}

func TestCountCPUs(t *testing.T) {
	for list, want := range map[string]int{"": 0, "0\n": 1, "0-191\n": 192, "0-3,8,10-11\n": 7} {
		if got := countCPUs(list); got != want {
			t.Errorf("%q: %d CPUs, want %d", list, got, want)
		}
	}
}
