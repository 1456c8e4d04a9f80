package flowcmd

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/flow"
)

// history tracks how far back the nodes' records reach for a query.
type history struct {
	query    flow.Query
	nodes    map[string]flow.NodeState
	reported bool
}

func (h *history) note(states []flow.NodeState) {
	if h.nodes == nil {
		h.nodes = map[string]flow.NodeState{}
	}
	for _, n := range states {
		h.nodes[n.Node] = n
	}
}

// reportReach warns once if the query asked for older records than some node has.
func (v *flowView) reportReach() error {
	h := &v.history
	q := v.history.query
	if h.reported || (q.Follow && q.Since.IsZero()) || (q.Last > 0 && uint64(v.shown) >= q.Last) {
		return nil
	}
	h.reported = true
	if q.Since.Unix() == 0 {
		q.Since = time.Time{} // --all
	}
	reach := q.Reach(slices.Collect(maps.Values(h.nodes)))
	if len(reach.Short) == 0 {
		return nil
	}
	if v.json {
		line, err := json.Marshal(map[string]flow.Reach{"reach": reach})
		if err != nil {
			return err
		}
		return v.write(escapeJSON(string(line)))
	}
	fmt.Fprintln(v.notices, "warning:", render.Printable(reachText(reach, q, v.p.Now)))
	return nil
}

func reachText(reach flow.Reach, q flow.Query, now time.Time) string {
	shortest := reach.Short[0]
	text := fmt.Sprintf("the records of node %s reach back only %s", shortest.Node,
		max(now.Sub(shortest.Since), 0).Round(time.Second))
	switch {
	case shortest.Started:
		text += ", to the start of its agent"
	case q.OnlyFailures():
		text += "; older ones were overwritten or lost"
	default:
		text += "; older ones were overwritten or lost, but --failure any may reach further"
	}
	if more := len(reach.Short) - 1; more > 0 {
		text += fmt.Sprintf(" (nodes with incomplete history: %d)", more+1)
	}
	return text
}
