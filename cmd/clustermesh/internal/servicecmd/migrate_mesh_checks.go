package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/observe/api"
)

// changes is false where a resumed step has already been stored.
func (c *meshCluster) changes() bool {
	return c.m.target(c.state.Handover).String() != c.state.String()
}

// checkConfiguration has the objections to a step that waiting would not resolve.
func (c *meshCluster) checkConfiguration(context.Context) error {
	m := c.m
	mesh := c.cilium.Mesh
	switch {
	case !c.changes():
		return nil
	case m.finish && !c.state.Complete():
		return errors.New("ClusterMesh still gets new connections: run the command with --all first")
	case m.undo && len(mesh.Peers) == 0:
		return errors.New("ClusterMesh has no peers: enable and connect it first")
	}
	for _, peer := range mesh.Peers {
		if (m.finish || c.state.Finished) &&
			!slices.ContainsFunc(m.clusters, func(o *meshCluster) bool { return o.status.Cluster == peer }) {
			return fmt.Errorf("this step needs all clusters of the ClusterMesh: add the --context of %s", peer)
		}
	}
	if m.undo {
		return nil
	}
	if mesh.Cluster != c.status.Cluster {
		return fmt.Errorf("its name is %s in Cilium and %s in Causeway, so policies would select other pods: "+
			"reinstall with Cilium's name", mesh.Cluster, c.status.Cluster)
	}
	if mesh.Encrypted && c.status.Encryption.Mode == identity.EncryptOff {
		return errors.New(`the traffic is encrypted in Cilium but not in Causeway: run "clustermesh upgrade --encryption inter-cluster"`)
	}
	if m.finish && len(mesh.Proxies) > 0 && len(mesh.Peers) > 0 {
		return fmt.Errorf("%s would lose the backends in other clusters: move the routes to Causeway's gateway", examples(mesh.Proxies))
	}
	problems := slices.Clone(c.cilium.Errors)
	for _, f := range c.cilium.Alongside.Findings {
		if f.Verdict.Fails(false) {
			problems = append(problems, fmt.Sprintf("%s: %s: %s", f.Verdict, f.Subject, f.Message))
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("\"clustermesh migrate check\" fails:\n  %s", strings.Join(problems, "\n  "))
	}
	return nil
}

// checkTraffic has the objections that follow from the nodes' state.
func (c *meshCluster) checkTraffic(ctx context.Context) error {
	behind, err := c.survey(ctx)
	if err == nil {
		err = c.readImports(ctx)
	}
	if err != nil {
		return err
	}
	if !c.changes() {
		return c.importObjections()
	}
	if c.m.finish && behind != nil {
		return fmt.Errorf("the previous step is not applied on %s", examples(behind))
	}
	if err := c.readStatus(ctx); err != nil {
		return err
	}
	return c.objections()
}

func (c *meshCluster) objections() error {
	errs := []error{c.importObjections()}
	m := c.m
	to := c.m.target(c.state.Handover)
	peers := c.cilium.Mesh.Peers
	for _, s := range c.report.Services {
		// An undo may be the remedy for backends that Causeway lacks, and a takeover
		// for a ClusterMesh that is gone.
		if to.Covers(s.Name) != c.state.Covers(s.Name) &&
			((s.OnlyCilium != nil && !m.undo) || (s.OnlyCauseway != nil && len(peers) > 0)) {
			errs = append(errs, fmt.Errorf("the backends of %s differ: %s", shownService(s), backendDifference(s)))
		}
	}
	for _, peer := range peers {
		switch err := c.checkPeer(peer); {
		case m.undo:
		case err != nil:
			errs = append(errs, err)
		case to.All && !slices.Contains(c.report.RealIPs, peer):
			errs = append(errs, fmt.Errorf("the pods of %s have alias IPs: declare both clusters' --pod-cidr, "+
				"and run \"clustermesh peers set-pod-ips %[1]s real\"", peer))
		}
	}
	if want := c.cilium.Mesh.Nodes; c.nodes < want && !m.undo {
		errs = append(errs, fmt.Errorf("only %d of %d nodes have an agent, and the others' pods need ClusterMesh: "+
			"check the DaemonSet causeway-agent", c.nodes, want))
	}
	if m.finish && c.report.Incomplete != "" {
		errs = append(errs, fmt.Errorf("a node's connections are unknown: %s", c.report.Incomplete))
	}
	if m.finish && c.report.Pinned > 0 && len(peers) > 0 {
		errs = append(errs, fmt.Errorf("%s cannot move from ClusterMesh: wait, or restart the clients. "+
			"Stop those that return until this step is done%s",
			render.Plural(c.report.Pinned, "connection"), connectionLines(c.report.Connections, c.report.Pinned)))
	}
	return errors.Join(errs...)
}

func (c *meshCluster) checkPeer(name string) error {
	i := slices.IndexFunc(c.status.Peers, func(p api.Peer) bool { return p.Name == name })
	if i < 0 {
		return fmt.Errorf("%s is a peer only in ClusterMesh: run the command with --install and both contexts", name)
	}
	if p := c.status.Peers[i]; p.State != string(records.Connected) {
		return fmt.Errorf("peer %s is %s: see \"clustermesh troubleshoot\"", name, p.State)
	}
	return nil
}
