package peers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/peering/peercheck"
	"causeway/identity"
)

// checkNodes is the name of the check that probes each of the peer's nodes. The
// others pass as soon as one node responds.
const checkNodes = "all nodes"

// withNodesCheck appends that check, except for connect: one broken node must not
// keep two clusters from joining.
func withNodesCheck(checks []linkCheck, cfg Config, peer string, connecting bool) []linkCheck {
	if connecting || cfg.CheckNodes == nil {
		return checks
	}
	try := func(ctx context.Context) checkResult {
		detail, cause := cfg.CheckNodes(ctx, peer)
		if cause != "" {
			return checkResult{err: errors.New(detail), cause: cause}
		}
		return checkResult{detail: detail}
	}
	return append(checks, linkCheck{name: checkNodes, try: try, needs: []string{peercheck.CheckPods}})
}

// maxNodeProbes limits the concurrent probes of everyNodeCheck.
const maxNodeProbes = 512

// everyNodeCheck passes once each of the peer's live nodes has replied on a new path.
// They are listed beforehand, because a node that the path cuts off soon looks dead.
func (l *linkProbe) everyNodeCheck() linkCheck {
	t := l.cfg.Tables
	var silent []string
	read := t.DB.ReadTxn()
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(l.peer.Name()+"/")) {
		name := row.Object.NodeName().String()
		liveness, _, known := t.Liveness.Get(read, t.Liveness.ByKey(name))
		if !known || liveness.Object.State == identity.NodeAlive || liveness.Object.State == identity.NodeAgentDown {
			silent = append(silent, name)
		}
	}
	total := len(silent)
	return linkCheck{name: checkNodes, try: func(ctx context.Context) checkResult {
		var probes errgroup.Group
		probes.SetLimit(maxNodeProbes)
		for i, name := range silent {
			probes.Go(func() (err error) {
				if row, _, ok := t.Nodes.Get(t.DB.ReadTxn(), t.Nodes.ByKey(name)); ok && row.Object.PodSide().IsValid() {
					_, err = l.cfg.Links.AskPods(ctx, row.Object, l.packetTimeout(checkTimeout/tunnelAttempts))
				}
				if err == nil {
					silent[i] = ""
				}
				return err
			})
		}
		if probes.Wait() == nil {
			return checkResult{detail: fmt.Sprintf("%d replied", total)}
		}
		silent = slices.DeleteFunc(silent, func(name string) bool { return name == "" })
		return checkResult{
			err:   fmt.Errorf("no reply from %d of %d nodes: %.300s", len(silent), total, strings.Join(silent, ", ")),
			cause: "their pods would lose this cluster: check their agents, and the firewall rules for the new path",
		}
	}}
}

// blackout returns the verdict on a peer that responded on no port, or "". The first
// failed check would blame its own port.
func blackout(from string, checks []peercheck.Check) string {
	timedOut := slices.IndexFunc(checks, func(c peercheck.Check) bool {
		return c.Name == peercheck.CheckTCP && c.Outcome == peercheck.Failed && c.TimedOut()
	})
	responded := slices.ContainsFunc(checks, func(c peercheck.Check) bool {
		return c.From != c.To && c.Name != peercheck.CheckName &&
			(c.Outcome == peercheck.OK || c.Refused())
	})
	if timedOut < 0 || responded {
		return ""
	}
	return fmt.Sprintf("no packets get through between %s and cluster %s, on any port: "+
		"check that its nodes are up, and the routes and firewall rules between them", from, checks[timedOut].To)
}
