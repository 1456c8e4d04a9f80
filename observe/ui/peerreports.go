package ui

import (
	"context"
	"fmt"
	"slices"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// wholeHistoryAge is how often all events are read. They add only the outages that are
// older than overviewHistory, and their number can be large.
const wholeHistoryAge = 30 * time.Second

// peerReports is what the clusters that are not queried say is wrong. A queried agent's
// status lacks it, for example if two of its peers have lost each other.
//
// The reports come from those clusters' events, so the UI learns of their outages about 6 s
// late. A dotted line joins two such clusters, and turns red if one reports the other as
// unreachable. Of their policies, the UI knows the names, denials and explanations, and the
// rules of shared ones.
type peerReports struct {
	// links and services have the last event of each outage that has not ended.
	links, services []api.Event
	// omitted has the same for the queried clusters' Services that did not fit into a status.
	omitted []api.Event
	// unknown names the reachable clusters whose report is missing or old.
	unknown []string
}

// peerReports finds the outages in the peers' histories.
func (s *server) peerReports(r *request) (reports peerReports) {
	lost := r.mesh.lostClusters()
	peers := slices.DeleteFunc(r.mesh.unqueried(), func(name string) bool { return lost[name] })
	truncated := slices.ContainsFunc(r.mesh.views, func(v view) bool { return v.status.MoreServices > 0 })
	if (len(peers) == 0 && !truncated) || r.mesh.stale {
		return reports
	}

	whole := each(r.mesh.views, func(v view) result[*api.History] {
		return detail(s, r, v, []string{"whole history"}, wholeHistoryAge,
			func(ctx context.Context, c *api.Client) (*api.History, error) {
				h, err := c.History(ctx, api.HistoryQuery{Scope: flow.Mesh})
				if h != nil { // The cache needs nothing else.
					h.Events = ongoing(h.Events)
				}
				return h, err
			})
	})
	recent := s.histories(r, "", overviewHistory)

	for i, v := range r.mesh.views {
		if v.status.MoreServices > 0 && v.isCurrent(recent[i], v.cluster()) {
			events := slices.Concat(eventsOf(whole[i], v.cluster()), eventsOf(recent[i], v.cluster()))
			reports.omitted = append(reports.omitted, v.omittedServices(events)...)
		}
	}

	for _, peer := range peers {
		var events []api.Event
		answered := false
		for i, v := range r.mesh.views {
			if !v.hasPeer(peer) || !v.isCurrent(recent[i], peer) {
				continue
			}
			answered = answered || whole[i].loaded()
			events = slices.Concat(events, eventsOf(whole[i], peer), eventsOf(recent[i], peer))
		}
		if !answered {
			reports.unknown = append(reports.unknown, peer)
		}

		for _, e := range ongoing(events) {
			switch {
			case e.Service != "":
				reports.services = append(reports.services, e)
			case slices.Contains(peers, e.Peer): // The status has the other links.
				reports.links = append(reports.links, e)
			}
		}
	}
	return reports
}

// omittedServices returns the outages of Services that the view's status does not list.
func (v view) omittedServices(events []api.Event) []api.Event {
	return slices.DeleteFunc(ongoing(events), func(e api.Event) bool {
		return e.Service == "" || slices.ContainsFunc(v.status.Services, func(o api.Event) bool { return o.Service == e.Service })
	})
}

// hasPeer reports whether the view's agent asks a cluster for its events.
func (v view) hasPeer(cluster string) bool {
	return slices.ContainsFunc(v.status.Peers, func(p api.Peer) bool { return p.Name == cluster })
}

// isCurrent reports whether a history has a cluster's latest events.
func (v view) isCurrent(res result[*api.History], cluster string) bool {
	if res.value == nil || res.err != nil || time.Since(res.at) > v.source.limit(historyAge)+fetchTimeout {
		return false
	}
	return !slices.ContainsFunc(res.value.Missing, func(n flow.NodeState) bool { return n.Node == cluster+"/" })
}

func eventsOf(res result[*api.History], cluster string) []api.Event {
	if res.value == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(res.value.Events), func(e api.Event) bool { return e.Cluster != cluster })
}

// ongoing returns the last event of each peer and Service, if that is an outage.
func ongoing(events []api.Event) (open []api.Event) {
	type subject struct{ cluster, peer, service string }
	seen := map[subject]bool{}
	for _, e := range slices.Backward(events) {
		k := subject{e.Cluster, e.Peer, e.Service}
		if !seen[k] && e.Peer+e.Service != "" && e.Trouble() && !e.Removed {
			open = append(open, e)
		}
		seen[k] = true
	}
	slices.Reverse(open)
	return open
}

// between returns what either of two clusters reports of the other.
func (p peerReports) between(a, b string) []api.Event {
	return slices.DeleteFunc(slices.Clone(p.links), func(e api.Event) bool {
		return (e.Cluster != a || e.Peer != b) && (e.Cluster != b || e.Peer != a)
	})
}

// linkCauses returns one cause for each pair of peers that report trouble with each other.
func (m *mesh) linkCauses() (causes []*problemCard) {
	for i, a := range m.clusters {
		for _, b := range m.clusters[i+1:] {
			if events := m.peers.between(a.Name, b.Name); len(events) > 0 {
				causes = append(causes, m.linkCause(a.Name, b.Name, events))
			}
		}
	}
	return causes
}

func (m *mesh) linkCause(a, b string, events []api.Event) *problemCard {
	first := slices.MinFunc(events, func(x, y api.Event) int { return x.At.Compare(y.At) })
	p := &problemCard{
		Key: elementID("link", a, b), Tone: bad, Since: first.At,
		Detail:  "Both are reachable from here: check the network between them.",
		Command: m.command(first.Cluster, "troubleshoot", first.Peer),
	}
	for _, e := range events {
		p.SeenBy = append(p.SeenBy, m.tag(e.Cluster))
	}

	switch losses := lossesIn(events); len(losses) {
	case 0:
		p.Title = fmt.Sprintf("The link between %s and %s is flapping", a, b)
		p.Tone = warn
	case 1:
		p.Title = losses[0].Cluster + " cannot reach " + losses[0].Peer
	default:
		p.Title = fmt.Sprintf("%s and %s cannot reach each other", a, b)
	}
	return p
}

func lossesIn(events []api.Event) []api.Event {
	return slices.DeleteFunc(slices.Clone(events), func(e api.Event) bool { return e.Kind != api.EventPeerLost })
}

// reportedLink returns the row of a link that no queried agent measures, if its ends
// report trouble.
func (m *mesh) reportedLink(a, b string) (linkRow, bool) {
	events := m.peers.between(a, b)
	row := linkRow{A: m.tag(a), B: m.tag(b), State: "down", Tone: bad}
	if len(lossesIn(events)) == 0 {
		row.State = "flapping"
		row.Tone = warn
	}
	return row, len(events) > 0
}
