package ui

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview"
	"causeway/observe/ui/internal/servicemap"
)

type clusterCard struct {
	clusterTag
	State        string
	Tone         tone
	Nodes, Alive int
	Version      string
	// Etcd counts the responding members, if the cluster's own agent is queried.
	Etcd string
}

func (m *mesh) clusterCards() (cards []clusterCard) {
	for _, c := range m.clusters {
		card := clusterCard{clusterTag: m.tag(c.Name), Nodes: c.Nodes, Alive: c.Alive, Version: c.Version}
		card.State, card.Tone = m.stateOf(c)
		if c.Members > 0 {
			card.Etcd = fmt.Sprintf("%d/%d", c.Answering, c.Members)
		}
		cards = append(cards, card)
	}
	return cards
}

// lostClusters returns the clusters that the queried ones cannot reach.
func (m *mesh) lostClusters() map[string]bool {
	lost := map[string]bool{}
	for _, c := range m.clusters {
		if state, _ := m.stateOf(c); state == "unreachable" || state == "link down" {
			lost[c.Name] = true
		}
	}
	return lost
}

// unqueried lists the clusters that are known only through their peers.
func (m *mesh) unqueried() (names []string) {
	for _, c := range m.clusters {
		if m.viewOf(c.Name) == nil {
			names = append(names, c.Name)
		}
	}
	return names
}

// stateOf trusts a cluster's own agent first. If that responds, a failure to
// reach the cluster is the link's.
func (m *mesh) stateOf(c overview.Cluster) (string, tone) {
	if m.viewOf(c.Name) == nil {
		var reach []identity.ReachState
		var peers []string
		linkDown := false
		for _, v := range m.views {
			for _, r := range v.status.Gossip.Clusters {
				if r.Cluster == c.Name {
					reach = append(reach, r.State)
					linkDown = linkDown || r.LinkDown
				}
			}
			for _, p := range v.status.Peers {
				if p.Name == c.Name {
					peers = append(peers, p.State)
				}
			}
		}
		switch {
		case linkDown:
			return "link down", bad
		case slices.Contains(reach, identity.Unreachable) && m.reaches(c.Name):
			return "partly unreachable", bad
		case slices.Contains(reach, identity.Unreachable):
			return "unreachable", bad
		case slices.Contains(reach, identity.ReachControlPlaneDown):
			return "without agents", bad
		case slices.Contains(peers, "joining"):
			return "joining", warn
		case slices.Contains(peers, "left"):
			return "disconnected", warn
		case slices.Contains(peers, api.PeerUnknown) && !slices.Contains(peers, api.PeerNotConnected):
			return "unknown", warn
		case len(peers) > 0 && !slices.Contains(peers, "connected"):
			return "not connected", bad
		}
	}
	if c.Alive < c.Nodes || c.BrokenPairs > 0 {
		return "degraded", warn
	}
	return "up", good
}

// reaches reports whether a queried node still reaches a cluster that its speakers
// have lost.
func (m *mesh) reaches(cluster string) bool {
	return slices.ContainsFunc(m.views, func(v view) bool {
		return slices.ContainsFunc(v.status.Gossip.Nodes, func(n api.NodeLiveness) bool {
			return n.Cluster == cluster && n.Probe == identity.ProbeReachable
		})
	})
}

// linkRow is both directions between two clusters.
type linkRow struct {
	A, B                       clusterTag
	State                      string
	Tone                       tone
	RTT, Loss, MTU, Encryption string
	Path                       string
	// Out is the traffic from A to B, and In the reverse.
	Out, In string
	// Scopes describes the scope that each queried end has for the other.
	Scopes []string
}

// lossThreshold is the percentage at which agents report packet-loss.
const lossThreshold = 2

// linkRows returns the measured links and those that peers report as broken, the worst first.
func (m *mesh) linkRows(g flow.Graph) (rows []linkRow) {
	bytes := map[[2]string]uint64{}
	for _, e := range g.Edges {
		bytes[[2]string{e.From.Cluster, e.To.Cluster}] += e.Bytes
		bytes[[2]string{e.To.Cluster, e.From.Cluster}] += e.ReplyBytes
	}
	for i, a := range m.clusters {
		for _, b := range m.clusters[i+1:] {
			var directions []overview.Link
			for _, ends := range [][2]overview.Cluster{{a, b}, {b, a}} {
				if l, ok := ends[0].Links[ends[1].Name]; ok {
					directions = append(directions, l)
				}
			}
			if len(directions) == 0 {
				if row, ok := m.reportedLink(a.Name, b.Name); ok {
					rows = append(rows, row)
				}
				continue
			}
			row := linkOf(directions)
			row.A, row.B, row.Encryption = m.tag(a.Name), m.tag(b.Name), m.encryptionBetween(a, b)
			row.Path = string(identity.PathDirect)
			if directions[0].Path != "" {
				row.Path = directions[0].Path
				row.Encryption = "WireGuard" // whatever the modes
			}
			row.Scopes = slices.Concat(m.scopeOf(a.Name, b.Name), m.scopeOf(b.Name, a.Name))
			if seconds := g.Window.Seconds(); seconds > 0 {
				row.Out = size(float64(bytes[[2]string{a.Name, b.Name}])/seconds) + "/s"
				row.In = size(float64(bytes[[2]string{b.Name, a.Name}])/seconds) + "/s"
			}
			rows = append(rows, row)
		}
	}
	rank := map[tone]int{bad: 0, warn: 1, good: 2}
	slices.SortStableFunc(rows, func(a, b linkRow) int { return cmp.Compare(rank[a.Tone], rank[b.Tone]) })
	return rows
}

// unmeasuredLinks returns the pairs of clusters of which neither is queried, and that known lacks.
// They may or may not be connected.
func (m *mesh) unmeasuredLinks(known []linkRow) (rows []linkRow) {
	unqueried := m.unqueried()
	for i, a := range unqueried {
		for _, b := range unqueried[i+1:] {
			if !slices.ContainsFunc(known, func(l linkRow) bool { return l.A.Name == a && l.B.Name == b }) {
				rows = append(rows, linkRow{A: m.tag(a), B: m.tag(b), State: "unknown", Tone: idle})
			}
		}
	}
	return rows
}

// scopeOf describes a cluster's scope for a peer, if it has one and is queried.
func (m *mesh) scopeOf(cluster, peer string) (lines []string) {
	if v := m.viewOf(cluster); v != nil {
		for _, p := range v.status.Peers {
			if p.Name == peer && p.Scope.Limited() {
				lines = append(lines, fmt.Sprintf("%s: %s", cluster, p.Scope))
			}
		}
	}
	return lines
}

// linkOf reports the worse direction. A link that is down has no current RTT.
func linkOf(directions []overview.Link) linkRow {
	worst := directions[0]
	for _, l := range directions[1:] {
		worst = overview.Link{OK: worst.OK && l.OK, RTT: max(worst.RTT, l.RTT), Loss: max(worst.Loss, l.Loss), MTU: min(cmp.Or(worst.MTU, l.MTU), cmp.Or(l.MTU, worst.MTU))}
	}
	if !worst.OK {
		return linkRow{State: "down", Tone: bad}
	}
	row := linkRow{State: "up", Tone: good, RTT: latency(time.Duration(worst.RTT * float64(time.Millisecond))), Loss: number(worst.Loss) + "%"}
	if worst.MTU > 0 {
		row.MTU = strconv.Itoa(worst.MTU)
	}
	if worst.Loss >= lossThreshold {
		row.State = "lossy"
		row.Tone = warn
	}
	// Both directions usually report the same pairs.
	pairs := 0
	for _, l := range directions {
		pairs = max(pairs, l.BrokenPairs)
	}
	if pairs > 0 {
		row.State = plural(pairs, "node pair") + " down"
		row.Tone = bad
	}
	return row
}

// encryptionBetween returns "" if it depends on a peer's mode that is not known.
// A link is encrypted if either side requires it.
func (m *mesh) encryptionBetween(a, b overview.Cluster) string {
	for _, c := range []overview.Cluster{a, b} {
		if c.Encrypted != "" && c.Encrypted.Covers(false) {
			return "WireGuard"
		}
	}
	for _, c := range []overview.Cluster{a, b} {
		if v := m.viewOf(c.Name); v != nil && v.status.Encryption.Nodes[identity.TunnelWireGuard] == 0 {
			return "none"
		}
	}
	if a.Encrypted != "" && b.Encrypted != "" {
		return "none"
	}
	return ""
}

// topology draws the clusters on an ellipse, in a box of 400 by 260.
type topology struct {
	Clusters []topologyCluster
	Links    []topologyLink
}

type topologyCluster struct {
	clusterCard
	X, Y, LabelY int
	Label        string
	// Up is the percentage of nodes that are up.
	Up int
}

type topologyLink struct {
	linkRow
	X1, Y1, X2, Y2, X, Y int
	Label                string
}

// topologyOf returns nil if a drawing would say less than the tables.
func topologyOf(clusters []clusterCard, links []linkRow) *topology {
	n := len(clusters)
	if n < 2 || n > 8 {
		return nil
	}
	t := &topology{}
	labels := topologyLabels(clusters)
	byName := map[string]topologyCluster{}
	for i, c := range clusters {
		angle := 2*math.Pi*float64(i)/float64(n) - math.Pi/2
		at := topologyCluster{clusterCard: c, X: 200 + int(140*math.Cos(angle)), Y: 130 + int(80*math.Sin(angle)), Up: 100 * c.Alive / max(c.Nodes, 1)}
		switch n {
		case 2:
			at.X = 80 + 240*i
			at.Y = 125
		case 3:
			at.Y = []int{58, 196, 196}[i]
		}
		at.Label = labels[c.Name]
		at.LabelY = at.Y + 44
		if at.Y < 110 {
			at.LabelY = at.Y - 35
		}
		t.Clusters = append(t.Clusters, at)
		byName[c.Name] = at
	}
	for _, l := range links {
		a := byName[l.A.Name]
		b := byName[l.B.Name]
		line := topologyLink{linkRow: l, X1: a.X, Y1: a.Y, X2: b.X, Y2: b.Y, X: (a.X + b.X) / 2, Y: (a.Y + b.Y) / 2}
		if n <= 3 { // With more, the labels would overlap.
			line.Label = cmp.Or(l.RTT, l.State)
		}
		t.Links = append(t.Links, line)
	}
	return t
}

// topologyLabels shortens the clusters' names. Long ones lose what they all start with, such as
// "production-", and then their middle.
func topologyLabels(clusters []clusterCard) map[string]string {
	const maxLabel = 14

	var long []string
	for _, c := range clusters {
		if len(c.Name) > maxLabel {
			long = append(long, c.Name)
		}
	}
	prefix := ""
	if len(long) > 1 {
		for word := range strings.SplitAfterSeq(long[0], "-") {
			if slices.ContainsFunc(long, func(name string) bool { return !strings.HasPrefix(name[:len(name)-1], prefix+word) }) {
				break
			}
			prefix += word
		}
	}

	labels := map[string]string{}
	for _, c := range clusters {
		label := c.Name
		if prefix != "" && len(label) > maxLabel {
			label = "…" + label[len(prefix):]
		}
		labels[c.Name] = servicemap.Shorten(label, maxLabel)
	}
	return labels
}
