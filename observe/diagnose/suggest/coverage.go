package suggest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/observe/flow"
)

// coverage tracks the period of the records, and the gaps in them.
type coverage struct {
	// periods has one for each cluster with pods in the namespace.
	periods map[string]*period
	// failed has the errors of the nodes and clusters that did not respond.
	failed map[string]string
	// states has each node's state with the shortest history.
	states map[string]flow.NodeState
	lost   map[string]uint64
}

type period struct {
	first, last time.Time
	// own means that the cluster's own nodes have made some of the records.
	own bool
}

func newCoverage() coverage {
	return coverage{map[string]*period{}, map[string]string{}, map[string]flow.NodeState{}, map[string]uint64{}}
}

// observe notes a record about a pod of the namespace in a cluster.
func (c *coverage) observe(cluster string, r *flow.Record) {
	p := c.periods[cluster]
	if p == nil {
		p = &period{first: r.Time, last: r.Time}
		c.periods[cluster] = p
	}
	if r.Time.Before(p.first) {
		p.first = r.Time
	}
	if r.Time.After(p.last) {
		p.last = r.Time
	}
	p.own = p.own || strings.HasPrefix(r.Node, cluster+"/")
}

func (c *coverage) notice(item flow.Item) {
	if item.Lost != nil {
		c.lost[item.Lost.Node] += item.Lost.Count
	}
	for _, n := range item.Nodes {
		if n.Error != "" {
			c.failed[n.Node] = max(c.failed[n.Node], n.Error)
		} else if n.Complete.After(c.states[n.Node].Complete) {
			c.states[n.Node] = n
		}
	}
}

// cluster returns the cluster to write policies for.
func (c *coverage) cluster(o Options) (string, error) {
	all := slices.Sorted(maps.Keys(c.periods))
	// Other clusters' pods also appear as the peers of those that were recorded.
	if own := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !c.periods[name].own }); len(own) > 0 {
		all = own
	}
	switch {
	case len(all) == 1:
		return all[0], nil
	case len(all) > 1:
		return "", fmt.Errorf("the flows have namespace %s in the clusters %s: select one with --cluster",
			o.Namespace, oneLine(listOf(all)))
	}
	text := "found no flows of pods in namespace " + o.Namespace
	if o.Cluster != "" {
		text += " of cluster " + o.Cluster
	}
	if gaps := c.gaps(); len(gaps) > 0 {
		text += " (" + listOf(gaps) + ")"
	}
	return "", fmt.Errorf("%s: check the name, or observe a longer period", oneLine(text))
}

func timestamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func (c *coverage) summary(namespace, cluster string) string {
	p := c.periods[cluster]
	return fmt.Sprintf("Suggested for namespace %s in cluster %s, from the flows of %s to %s (%s).", namespace, cluster,
		timestamp(p.first), timestamp(p.last), p.last.Truncate(time.Second).Sub(p.first.Truncate(time.Second)))
}

// gaps describes the nodes that did not respond, and the lost records.
func (c *coverage) gaps() (lines []string) {
	for _, node := range slices.Sorted(maps.Keys(c.failed)) {
		name := "node " + node
		if cluster, whole := strings.CutSuffix(node, "/"); whole {
			name = "cluster " + cluster
		}
		lines = append(lines, fmt.Sprintf("flows of %s are missing: %s", name, c.failed[node]))
	}
	if len(c.lost) > 0 {
		var total uint64
		for _, count := range c.lost {
			total += count
		}
		lines = append(lines, fmt.Sprintf("%d records were lost on %s", total, listOf(slices.Sorted(maps.Keys(c.lost)))))
	}
	return lines
}

// warnings adds the cluster's node whose records start latest, if that is within
// the period, or after the time that was asked for.
func (c *coverage) warnings(cluster string, since time.Time) []string {
	if since.IsZero() {
		since = c.periods[cluster].first
	}
	own := slices.DeleteFunc(slices.Collect(maps.Values(c.states)), func(n flow.NodeState) bool {
		return !strings.HasPrefix(n.Node, cluster+"/")
	})
	reach := flow.Query{Since: since}.Reach(own)
	if len(reach.Short) == 0 {
		return c.gaps()
	}
	return append(c.gaps(), fmt.Sprintf("the flows are complete only since %s, because node %s lacks earlier records",
		timestamp(reach.Since), reach.Short[0].Node))
}
