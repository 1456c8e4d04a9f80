package inspectcmd

import (
	"fmt"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/phrase"
	"causeway/observe/api"
)

// routingLines returns a summary, and a line for each reason for which nodes are tunneled.
func routingLines(r *api.Routing) []string {
	const most = 3
	lines := []string{fmt.Sprintf("%s: native to %d of %s",
		render.Printable(string(r.Mode)), r.Native, render.Plural(r.Native+r.Tunneled, "node"))}
	var reasons []string
	nodes := map[string][]string{}
	for _, n := range r.Nodes {
		nodes[n.Reason] = append(nodes[n.Reason], n.Name)
		if n.Reason != "" && len(nodes[n.Reason]) == 1 {
			reasons = append(reasons, n.Reason)
		}
	}
	for _, reason := range reasons {
		names := phrase.Some(nodes[reason], most)
		lines = append(lines, render.Printable("tunnel to "+names+": "+reason))
	}
	return lines
}

// routingCell describes the path to a node.
func routingCell(n api.Node) string {
	switch r := n.Routing; {
	case r.Name == "":
		return "-"
	case r.Reason == "":
		return "native"
	case r.IPv4 || r.IPv6:
		return "partly native (" + r.Reason + ")"
	default:
		return "tunnel (" + r.Reason + ")"
	}
}
