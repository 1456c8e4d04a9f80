package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/testbed/internal/host"
)

// Phases of the demo's traffic.
const (
	phaseBoth     = "both"      // both clusters have servers
	phaseEastDown = "east-down" // only west has servers
	phaseRestored = "restored"  // both again
)

// DemoTraffic summarizes the responses to one cluster's client in one phase.
type DemoTraffic struct {
	Phase    string `json:"phase"`
	Client   string `json:"client"` // the client's cluster
	Requests int    `json:"requests"`
	Failed   int    `json:"failed"`
	// By counts responses by the server's cluster.
	By map[string]int `json:"by"`
}

// traffic runs the phases, with the changes between them.
func (d *demo) traffic(ctx context.Context) error {
	both := map[string]int{"east": demoNodes, "west": demoNodes}
	westOnly := map[string]int{"west": demoNodes}
	steps := []struct {
		text string
		run  func(context.Context) (string, error)
	}{
		{"send requests to shop from both clusters", d.phase(phaseBoth, both)},
		{"delete east's servers", func(ctx context.Context) (string, error) {
			if err := d.stopServers(ctx, "east"); err != nil {
				return "", err
			}
			return "every node's datapath has only west's backends", d.waitServers(ctx, d.shop, westOnly)
		}},
		{"send again: west serves east's clients", d.phase(phaseEastDown, westOnly)},
		{"bring east's servers back", func(ctx context.Context) (string, error) {
			if err := d.startServers(ctx, "east"); err != nil {
				return "", err
			}
			return "every node's datapath has them again", d.waitServers(ctx, d.shop, both)
		}},
		{"send again: both clusters serve", d.phase(phaseRestored, both)},
	}
	for _, s := range steps {
		if err := d.step(ctx, s.text, s.run); err != nil {
			return err
		}
	}
	return nil
}

// phase sends requests from each cluster's client, and checks that exactly the
// clusters with servers responded.
func (d *demo) phase(name string, servers map[string]int) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		var details []string
		var errs []error
		for _, c := range demoClusters {
			t, err := d.sendRequest(ctx, name, c)
			if err != nil {
				return "", err
			}
			d.result.Traffic = append(d.result.Traffic, t.DemoTraffic)
			details = append(details, c+"'s client got "+responseCounts(t.By))
			errs = append(errs, t.check(servers))
		}
		return strings.Join(details, "; "), errors.Join(errs...)
	}
}

// responseCounts formats the response counts: "east 103, west 97".
func responseCounts(by map[string]int) string {
	var parts []string
	for _, cluster := range slices.Sorted(maps.Keys(by)) {
		parts = append(parts, cluster+" "+strconv.Itoa(by[cluster]))
	}
	return strings.Join(parts, ", ")
}

// demoRun is a phase's traffic and its errors.
type demoRun struct {
	DemoTraffic
	errors map[string]int // by reason
}

func (t *demoRun) check(servers map[string]int) error {
	if t.Failed > 0 {
		return fmt.Errorf("%d of %d requests of %s's client failed: %s", t.Failed, t.Requests, t.Client, responseCounts(t.errors))
	}
	for cluster, n := range t.By {
		if (n > 0) != (servers[cluster] > 0) {
			return fmt.Errorf("%s's client got %d responses from %s, which has %d servers", t.Client, n, cluster, servers[cluster])
		}
	}
	return nil
}

// sendRequest sends the requests of one client, each on a connection of its own.
func (d *demo) sendRequest(ctx context.Context, phase, cluster string) (*demoRun, error) {
	url := "http://" + netip.AddrPortFrom(d.shop[cluster], shopPort).String() + "/"
	var out, stderr bytes.Buffer
	code, err := d.bed.Exec(ctx, Target{Cluster: cluster, Pod: "client"},
		[]string{"clustermesh", "testbed", "load", "--url", url, "--requests", strconv.Itoa(d.o.Requests), "-o", "json"}, Stdio{Out: &out, Err: &stderr})
	if err != nil {
		return nil, err
	}
	var report LoadResult
	if err := json.Unmarshal(out.Bytes(), &report); err != nil {
		return nil, fmt.Errorf("%s's client exited with status %d: %s", cluster, code, strings.TrimSpace(stderr.String()))
	}
	run := &demoRun{Phase: phase, Client: cluster, Requests: report.Requests, Failed: report.Failed, By: map[string]int{}}
	for _, c := range demoClusters {
		run.By[c] = 0
	}
	for c, n := range report.By {
		run.By[c] += n
	}
	run.errors = report.Errors
	return run, nil
}

// demoMaps reads every node's BPF maps directly, without the agents.
type demoMaps struct {
	nodes []demoNode
}

type demoNode struct {
	name string
	maps *datapath.Maps
}

func openDemoMaps(b *Bed) (*demoMaps, error) {
	k := new(demoMaps)
	for _, c := range demoClusters {
		for n := 1; n <= demoNodes; n++ {
			maps, err := datapath.OpenMaps(b.PinDir(c, nodeName(n)))
			if err != nil {
				return nil, errors.Join(err, k.close())
			}
			k.nodes = append(k.nodes, demoNode{c + "/" + nodeName(n), maps})
		}
	}
	return k, nil
}

func (k *demoMaps) close() error {
	var errs []error
	for _, n := range k.nodes {
		errs = append(errs, n.maps.Close())
	}
	return errors.Join(errs...)
}

// waitServers waits until, on every node, each service address has exactly the
// given number of backends per cluster.
func (d *demo) waitServers(ctx context.Context, service map[string]netip.Addr, want map[string]int) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for {
		missing, err := missingServers(d.kernel.nodes, service, want)
		if err != nil || missing == "" {
			return err
		}
		if !wait.Sleep(ctx, host.PollInterval) {
			return fmt.Errorf("%s: %w", missing, ctx.Err())
		}
	}
}

// shopFrontends returns the service's frontends, given its addresses by cluster.
func shopFrontends(addresses map[string]netip.Addr) (keys []lb.FrontendKey) {
	for _, a := range addresses {
		keys = append(keys, lb.FrontendKey{Address: a, Port: shopPort, Protocol: l4.TCP})
	}
	return keys
}

// missingServers describes a node whose BPF maps differ from the expected state,
// or returns "".
func missingServers(nodes []demoNode, service map[string]netip.Addr, want map[string]int) (string, error) {
	for _, n := range nodes {
		frontends, err := n.maps.FindFrontends(shopFrontends(service)...)
		if err != nil {
			return "", fmt.Errorf("reading the maps of %s: %w", n.name, err)
		}
		for _, addr := range service {
			i := slices.IndexFunc(frontends, func(f datapath.FrontendEntry) bool { return f.Address == addr })
			if i < 0 {
				return fmt.Sprintf("the datapath of %s has no entry for the service address %s", n.name, addr), nil
			}
			if got := countServers(frontends[i].Backends); !maps.Equal(got, want) {
				return fmt.Sprintf("the datapath of %s has backends %q for %s, expected %q", n.name, responseCounts(got), addr, responseCounts(want)), nil
			}
		}
	}
	return "", nil
}

// countServers counts by cluster; IDs are given in the order of demoClusters, from 1.
func countServers(backends []datapath.BackendEntry) map[string]int {
	seen := map[netip.AddrPort]identity.ClusterID{}
	for _, b := range backends {
		seen[b.Address] = b.Owner
	}
	count := map[string]int{}
	for _, owner := range seen {
		if owner >= 1 && int(owner) <= len(demoClusters) {
			count[demoClusters[owner-1]]++
		}
	}
	return count
}
