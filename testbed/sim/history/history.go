// Package history plays administrative commands and faults on a mesh, and checks
// five invariants against a model of who has learned what:
//
//   - Access never widens unasked.
//   - The newest acknowledged decision wins while any copy of it survives.
//   - After the faults end, all nodes agree on every Service's backends, or their
//     status says why not.
//   - A connection to a Service reaches a pod of that Service, or nobody.
//   - A healed cluster serves again, whatever its status says.
//
// The mesh is a [World]: the agent's simulation, or a real test-bed. A history is
// text with one step per line, so a failure in one replays in the other.
package history

import (
	"fmt"
	"slices"
	"strings"
)

// Clusters lists the clusters of every history, and Namespaces those that have the
// global Service "web".
var (
	Clusters   = []string{"east", "west", "north"}
	Namespaces = []string{"shop", "billing"}
)

// Node names a node.
type Node struct{ Cluster, Name string }

func (n Node) String() string { return n.Cluster + "/" + n.Name }

// NodesOf returns the nodes that a cluster may have.
func NodesOf(cluster string) []Node { return []Node{{cluster, "node1"}, {cluster, "node2"}} }

// Step is a command on a node, or a fault of a node or of its cluster's etcd.
type Step struct {
	Node Node
	Op   string
	Args []string
	// Hasty starts the next step at once, instead of letting the mesh settle.
	Hasty bool
}

// hastyMark ends the line of a hasty step, as it does a background job.
const hastyMark = "&"

func (s Step) String() string {
	words := append([]string{s.Node.String(), s.Op}, s.Args...)
	if s.Hasty {
		words = append(words, hastyMark)
	}
	return strings.Join(words, " ")
}

// History is a list of steps.
type History []Step

func (h History) String() string {
	var text strings.Builder
	for _, s := range h {
		fmt.Fprintln(&text, s)
	}
	return text.String()
}

// Nodes returns the nodes of a cluster that a history needs: the first, and any that it names.
func (h History) Nodes(cluster string) []Node {
	all := NodesOf(cluster)
	if slices.ContainsFunc(h, func(s Step) bool { return s.Node == all[1] }) {
		return all
	}
	return all[:1]
}

// Parse reads the result of String. A # starts a comment.
func Parse(text string) (h History, err error) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}

		step, err := parseStep(words)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", strings.TrimSpace(line), err)
		}
		h = append(h, step)
	}
	return h, nil
}

func parseStep(words []string) (s Step, err error) {
	if words[len(words)-1] == hastyMark {
		s.Hasty = true
		words = words[:len(words)-1]
	}
	if len(words) < 2 {
		return s, fmt.Errorf("want CLUSTER/NODE OPERATION [ARGUMENT...] [%s]", hastyMark)
	}

	s.Node.Cluster, s.Node.Name, _ = strings.Cut(words[0], "/")
	if !slices.Contains(Clusters, s.Node.Cluster) || !slices.Contains(NodesOf(s.Node.Cluster), s.Node) {
		return s, fmt.Errorf("there is no node %s", words[0])
	}

	s.Op = words[1]
	s.Args = words[2:]
	op := operationNamed(s.Op)
	switch {
	case op == nil:
		return s, fmt.Errorf("there is no operation %s", s.Op)
	case len(s.Args) != len(op.args):
		return s, fmt.Errorf("%s has %d arguments", s.Op, len(op.args))
	}
	return s, nil
}
