package links

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/identity"
	"causeway/observe/api"
)

// recentChangeWindow is how long a harmless change is reported as new.
const recentChangeWindow = 10 * time.Minute

// Path returns the state of the data path to a peer. If gossips is true, a
// failure message adds that other traffic reaches the peer.
func (ls *Links) Path(cluster string, gossips bool) api.Path {
	l := ls.get(cluster)
	if l == nil {
		return api.Path{Last: -1, From: ls.cfg.Self.String()} // it has just been closed
	}
	s := l.snapshot()
	now := time.Now()
	path := api.Path{
		Known: !s.lastReply.IsZero() || s.silent(now), Last: -1,
		RTT: api.Milliseconds(s.rtt), Loss: s.loss(), MTU: s.mtu, From: ls.cfg.Self.String(),
	}
	if !s.lastReply.IsZero() {
		path.Last = max(0, now.Sub(s.lastReply).Milliseconds())
	}
	switch {
	case s.lastProbe.IsZero() && s.silent(now):
		path.Problem = "data path: no known node of the peer can be probed"
	case s.silent(now) && ls.cfg.LinkDown != nil && ls.cfg.LinkDown(cluster):
		path.Problem = fmt.Sprintf("data path: the transit link is down (%s); run clustermesh troubleshoot %s",
			lastReplyText(s.lastReply, now), cluster)
	case s.silent(now) && s.node.Path == identity.PathTransit:
		path.Code = api.CodeNoReply
		path.Problem = fmt.Sprintf("data path: no reply through the tunnel from %s (%s), "+
			"although the transit link is up; run clustermesh status on that node",
			s.node.NodeName(), lastReplyText(s.lastReply, now))
	case s.silent(now):
		path.Code = api.CodeNoReply
		path.Problem = fmt.Sprintf("data path: no reply through the tunnel from %s (%s)",
			s.node.NodeName(), lastReplyText(s.lastReply, now))
		ports := ls.cfg.Closed(s.node, s.lastReply)
		if ports == "" {
			break
		}
		path.Problem += "; " + ports + " must be open between the nodes of both clusters, in both directions"
		if gossips { // A node is as silent to a sender with the wrong key as a firewall is.
			path.Problem += "; other traffic gets through, so it is being filtered, " +
				"or one node has a stale record of the other"
		}
	case s.belowMinMTU:
		path.Problem = fmt.Sprintf(
			"path MTU: %d-byte packets do not reach %s, but small ones do; raise the MTU between the clusters",
			minMTU, s.node.NodeName())
	default:
		path.OK = path.Known
	}
	path.Note = mtuNote(s, ls.mtuTo(s.node))
	path.Narrowed = s.limit > 0
	path.NoteIsNew = path.Note != "" && now.Sub(s.limitChanged) < recentChangeWindow
	return path
}

// minMTUIPv6 is IPv6's minimum path MTU, in bytes (RFC 8200, section 5).
const minMTUIPv6 = 1280

// mtuNote describes the size limit for packets to a peer and when it
// changed. It is empty if there is no limit and no recent change.
func mtuNote(s linkState, full int) string {
	switch {
	case s.limit > 0:
		note := fmt.Sprintf(
			"path MTU: reduced to %d bytes for this peer because larger packets, up to %d, "+
				"are dropped or fragmented (before %s: %d)",
			s.limit, full, s.limitChanged.UTC().Format(time.TimeOnly), s.prevLimit)
		if s.limit < minMTUIPv6 {
			note += fmt.Sprintf("; IPv6 needs %d", minMTUIPv6)
		}
		return note
	case !s.limitChanged.IsZero() && time.Since(s.limitChanged) < recentChangeWindow:
		return fmt.Sprintf("path MTU: restored to the full %d bytes (before %s: %d)",
			full, s.limitChanged.UTC().Format(time.TimeOnly), s.prevLimit)
	}
	return ""
}

func lastReplyText(t, now time.Time) string {
	if t.IsZero() {
		return "none so far"
	}
	return "last reply " + now.Sub(t).Round(100*time.Millisecond).String() + " ago"
}

// RoundTrips returns the latest RTT to each peer.
func (ls *Links) RoundTrips() map[string]time.Duration {
	ls.mu.Lock()
	all := slices.Collect(maps.Values(ls.links))
	ls.mu.Unlock()
	rtts := map[string]time.Duration{}
	for _, l := range all {
		if s := l.snapshot(); s.rtt > 0 {
			rtts[l.cluster] = s.rtt
		}
	}
	return rtts
}
