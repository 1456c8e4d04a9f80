// Package skew06 finds what works with 0.6.0's defaults and is closed by this version's, and
// what a rollback to 0.6.0 would open. An upgrade prints the findings before it changes anything.
package skew06

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/internal/helmvalues"
	"causeway/internal/kinds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/internal/peerings"
	"causeway/k8s/rollback"
	"causeway/observe/api"
)

// A Finder reads the objects of one cluster.
type Finder struct {
	api      *kube.Client
	detector detect.Detector
}

// NewFinder returns a Finder for a cluster.
func NewFinder(client *kube.Client) Finder { return Finder{api: client, detector: detect.New(client)} }

// A MeshState is what an agent has reported before an upgrade. It is zero if none has responded.
type MeshState struct {
	Status *api.Status
	Peers  []api.Peer
	Tokens []api.TokenInfo
	// The rest is set only by an agent of the previous version that has peers.
	Nodes     []api.Node
	Addresses []api.BPFAddress
	Services  []api.Service
}

// CheckProbes rejects an upgrade from the previous version that would restart pods.
func (fd Finder) CheckProbes(ctx context.Context, o options.Options) error {
	lines, err := fd.deniedProbes(ctx, o)
	if err != nil || len(lines) == 0 {
		return err
	}
	return fmt.Errorf("after the upgrade, probes would fail (%s proceeds anyway):\n  %s",
		helmvalues.Setting("check", false), strings.Join(lines, "\n  "))
}

// Closures describes what an upgrade from the previous version will close, each with the step
// that keeps it open. The lines are valid even with an error, which names what was not examined.
func (fd Finder) Closures(ctx context.Context, o options.Options, mesh MeshState) ([]string, error) {
	var all []string
	var errs []error
	add := func(lines []string, err error) {
		all = append(all, lines...)
		errs = append(errs, err)
	}

	add(fd.policyClosures(ctx))
	add(fd.gatewayPolicyClosures(ctx, o))
	add(fd.portClosures(ctx, o))
	add(fd.PluginPolicyClosures(ctx, o))
	add(fd.chainedClosures(ctx, o, mesh.Peers))
	add(fd.importClosures(ctx))
	add(fd.controlClosures(ctx, o))
	add(fd.audienceClosures(ctx))
	add(fd.annotationClosures(ctx))
	add(fd.primaryClosures(ctx, mesh))
	add(fd.sliceClosures(ctx))
	add(fd.ingressClosures(ctx, o))
	add(fd.workloadAPIClosures(ctx, o))
	add(fd.settingClosures(ctx))

	all = slices.Concat(all,
		clientIPClosures(o, mesh.Peers), nodeServerClosures(mesh.Peers), tokenClosures(mesh.Tokens), clusterIPClosures(mesh))
	return all, errors.Join(errs...)
}

func (fd Finder) importClosures(ctx context.Context) (lines []string, err error) {
	err = kube.Scan(ctx, fd.api, kinds.Named(peerings.Kind), func(object rollback.Object) {
		var p struct {
			Metadata struct{ Name string }
			Spec     peerings.Spec
		}
		text, _ := json.Marshal(object) // It was decoded from JSON.
		if json.Unmarshal(text, &p) == nil && p.Spec.ImportNarrows() {
			lines = append(lines, fmt.Sprintf("Peering %s will import only the namespaces that it exports; "+
				"to keep others, list them in spec.import", p.Metadata.Name))
		}
	})
	return lines, err
}

func clientIPClosures(o options.Options, peers []api.Peer) []string {
	direct := peerNames(peers, func(p api.Peer) bool { return !p.Path.Indirect() })
	if direct == "" || !o.Previous.ShowedPodIPs {
		return nil
	}
	return []string{"at node ports and host ports, servers will see the pods of " + direct + " with their nodes' IPs; " +
		"where a server allows those pod CIDRs, allow the nodes too"}
}

func nodeServerClosures(peers []api.Peer) (lines []string) {
	// A scope has always closed these servers.
	direct := peerNames(peers, func(p api.Peer) bool { return p.Scope.Export.All() && !p.Path.Indirect() })
	indirect := peerNames(peers, func(p api.Peer) bool { return p.Scope.Export.All() && p.Path.Indirect() })

	if direct != "" {
		lines = append(lines, "once they are upgraded too, the pods of "+direct+" will reach the nodes' own servers, "+
			"such as exporters, only over your network; allow the ports that they need in its firewall")
	}
	if indirect != "" {
		lines = append(lines, "behind NAT, "+indirect+" will no longer reach the nodes' own servers, "+
			"such as exporters; allow the ports that they need in a host policy")
	}
	return lines
}

func tokenClosures(tokens []api.TokenInfo) (lines []string) {
	for _, t := range tokens {
		if t.State == "open" && !t.Isolated && t.For == "" {
			lines = append(lines, "the token "+t.ID+" will introduce no other peers; for that, create one with --introduce")
		}
	}
	return lines
}

// peerNames lists the selected ones of the current peers.
func peerNames(peers []api.Peer, selects func(api.Peer) bool) string {
	var names []string
	for _, p := range peers {
		if p.State != "left" && selects(p) {
			names = append(names, p.Name)
		}
	}
	return strings.Join(names, ", ")
}
