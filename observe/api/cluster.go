package api

import (
	"fmt"
	"net/url"
	"slices"
	"time"

	"causeway/internal/phrase"
	"causeway/lb"
	"causeway/observe/flow"
)

// ForCluster returns a client whose status and Services describe all nodes of the agent's
// cluster. It shares c's connections. An agent of 0.6.0 still describes only its own node.
func (c *Client) ForCluster() *Client {
	all := *c
	all.wholeCluster = true
	return &all
}

// ForService returns a client whose lists and summaries of Services have only those with a NAME
// or NAMESPACE/NAME, and their ServiceImports, which costs far less than all. It shares c's
// connections. An agent of 0.6.0 still sends all.
func (c *Client) ForService(name string) *Client {
	one := *c
	one.service = name
	return &one
}

// scoped returns a path with its query, and with what ForCluster and ForService select.
func (c *Client) scoped(path string, query url.Values) string {
	if c.service != "" && (path == PathServices || path == PathServiceSummary) {
		query.Set("name", c.service)
	}
	if c.wholeCluster && slices.Contains([]string{PathStatus, PathServices, PathServiceSummary}, path) {
		query.Set("scope", string(flow.Cluster))
	}
	if len(query) == 0 {
		return path
	}
	return path + "?" + query.Encode()
}

// Findings is what some nodes of a cluster report, with equal findings folded into one.
type Findings struct {
	Answered SomeNodes `json:"answered"`
	// Silent lists the nodes that did not answer, by name.
	Silent []SilentNode `json:"silent,omitempty"`
	// Older names the nodes that were not asked, because they run 0.6.0.
	Older []string `json:"older,omitempty"`

	Causes       []Cause          `json:"causes,omitempty"`
	Acknowledged []Problem        `json:"acknowledged,omitempty"`
	Services     []ServiceFinding `json:"services,omitempty"`
	MoreServices int              `json:"moreServices,omitempty"`
	// Peers has those that are not connected to every node.
	Peers []PeerFinding `json:"peers,omitempty"`
}

// namedSilent limits the nodes that a message names as missing. The JSON has all.
const namedSilent = 10

// SilentNames names the first of the nodes that did not answer, and counts the rest.
func (f *Findings) SilentNames() string {
	var names []string
	for _, n := range f.Silent {
		names = append(names, n.Node)
	}
	return phrase.Some(names, namedSilent)
}

// SilentNode is a node whose state is unknown.
type SilentNode struct {
	// Node is CLUSTER/NODE.
	Node  string `json:"node"`
	Error string `json:"error"`
}

// ServiceFinding is the worst state of a Service, and the nodes whose clients have it.
type ServiceFinding struct {
	Event
	ReportedBy SomeNodes `json:"reportedBy"`
}

// PeerFinding has those fields of a [Peer] that say why it is not connected.
type PeerFinding struct {
	Name       string    `json:"name"`
	State      string    `json:"state"`
	Why        []string  `json:"why"`
	StateSince time.Time `json:"stateSince,omitzero"`
}

// Cause is a fault, with the problems that follow from it.
type Cause struct {
	// ID is that of a [Problem].
	ID string `json:"id"`
	// Title names the fault in a few words, such as "west is unreachable".
	Title string `json:"title"`
	// Detail has the evidence and the fix, if the title lacks them.
	Detail string `json:"detail,omitempty"`
	// Since is when it began, or zero if that is unknown.
	Since time.Time `json:"since,omitzero"`
	// Degraded is true if it does not affect [Status.OK].
	Degraded bool `json:"degraded,omitempty"`
	// LostCluster names the cluster that gossip has found unreachable, if that is the fault.
	LostCluster string `json:"lostCluster,omitempty"`
	// Consequences are the reported problems that it explains. Without any, it is Problem.
	Consequences []Problem `json:"consequences,omitempty"`
	Problem      Problem   `json:"problem,omitzero"`
	// Next has the arguments of the clustermesh command to run next.
	Next []string `json:"next,omitempty"`
	// ReportedBy is set in a cluster's status.
	ReportedBy SomeNodes `json:"reportedBy,omitzero"`
}

// Titled reports whether Title is a summary, and not the whole message of a single problem.
func (c Cause) Titled() bool { return len(c.Consequences) > 0 }

// Problems returns those that the cause stands for.
func (c Cause) Problems() []Problem {
	if c.Titled() {
		return c.Consequences
	}
	return []Problem{c.Problem}
}

// ServiceView is how some nodes of a cluster serve a port of a Service.
type ServiceView struct {
	Port lb.PortKey `json:"port"`
	// Level is "L4" or "L7" for a frontend, and otherwise as [RoutedShares.Proxy].
	Level string `json:"level"`
	// Serving is set for a global Service.
	Serving *Serving `json:"serving,omitempty"`
	// Error says why a frontend or a backend could not be applied.
	Error string    `json:"error,omitempty"`
	Nodes SomeNodes `json:"nodes,omitzero"`
}

// The levels of a frontend.
const (
	LevelL4 = "L4"
	LevelL7 = "L7"
)

// Level returns LevelL7 if a proxy balances the frontend's requests.
func (f Frontend) Level() string {
	if f.Proxied() {
		return LevelL7
	}
	return LevelL4
}

// namedNodes limits [SomeNodes.Names].
const namedNodes = 3

// SomeNodes counts nodes, and names a few. Its size does not grow with the cluster.
type SomeNodes struct {
	Count int `json:"count"`
	// Names has the first in alphabetical order, as CLUSTER/NODE.
	Names []string `json:"names"`
	// All is true if they are all nodes of their cluster.
	All bool `json:"all,omitempty"`
}

// OneNode returns the node CLUSTER/NODE.
func OneNode(name string) SomeNodes { return SomeNodes{Count: 1, Names: []string{name}} }

// And returns the union with other nodes, none of which may be among n.
func (n SomeNodes) And(other SomeNodes) SomeNodes {
	names := slices.Concat(n.Names, other.Names)
	slices.Sort(names)
	return SomeNodes{Count: n.Count + other.Count, Names: names[:min(len(names), namedNodes)], All: n.All && other.All}
}

// String returns a phrase such as "east/node1, east/node2" or "all 3 nodes".
func (n SomeNodes) String() string {
	if n.All && n.Count > 1 {
		return fmt.Sprintf("all %d nodes", n.Count)
	}
	return phrase.SomeOf(n.Names, n.Count)
}

// Suffix returns what follows the text of a finding of these nodes, or "" if there are none.
func (n SomeNodes) Suffix() string {
	if n.Count == 0 {
		return ""
	}
	return " (reported by " + n.String() + ")"
}
