package peers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/clustermesh/peering"
	"causeway/internal/endpointcheck"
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
	return append(checks, linkCheck{name: checkNodes, try: try, needs: []string{peering.CheckPods}})
}

// blackout returns the verdict on a peer that responded on no port, or "". The first
// failed check would blame its own port.
func blackout(from string, checks []peering.Check) string {
	timedOut := slices.IndexFunc(checks, func(c peering.Check) bool {
		return c.Name == peering.CheckTCP && c.Outcome == peering.Failed &&
			strings.HasPrefix(c.Detail, endpointcheck.ErrNoResponse.Error())
	})
	responded := slices.ContainsFunc(checks, func(c peering.Check) bool {
		return c.From != c.To && c.Name != peering.CheckName &&
			(c.Outcome == peering.OK || strings.Contains(c.Detail, "refused"))
	})
	if timedOut < 0 || responded {
		return ""
	}
	return fmt.Sprintf("no packets get through between %s and cluster %s, on any port: "+
		"check that its nodes are up, and the routes and firewall rules between them", from, checks[timedOut].To)
}
