package links

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/agent/api"
	"causeway/identity"
)

// newsTime is how long a harmless change is reported as new.
const newsTime = 10 * time.Minute

// Path returns the state of the data path to a peer. If gossips is true, a
// failure message adds that other traffic reaches the peer.
func (ls *Links) Path(cluster string, gossips bool) api.Path {
	l := ls.get(cluster)
	if l == nil {
		return api.Path{Last: -1, From: ls.cfg.Self.String()} // it has just been closed
	}
	s, now := l.snapshot(), time.Now()
	path := api.Path{Known: !s.last.IsZero() ||
		s.silent(now), Last: -1, RTT: api.Milliseconds(s.rtt), Loss: s.loss(), MTU: s.mtu, From: ls.cfg.Self.String()}
	if !s.last.IsZero() {
		path.Last = max(0, now.Sub(s.last).Milliseconds())
	}
	switch {
	case s.tried.IsZero() && s.silent(now):
		path.Problem = "data path: no known node of the peer can be probed"
	case s.silent(now) && ls.cfg.LinkDown != nil && ls.cfg.LinkDown(cluster):
		path.Problem = fmt.Sprintf("data path: the transit link is down (%s); run clustermesh troubleshoot %s",
			sinceText(s.last, now), cluster)
	case s.silent(now) && s.node.Path == identity.PathTransit:
		path.Problem = fmt.Sprintf("data path: no reply through the tunnel from %s (%s), although the transit link is up; run clustermesh status on that node",
			s.node.NodeName(), sinceText(s.last, now))
	case s.silent(now):
		path.Problem = fmt.Sprintf("data path: no reply through the tunnel from %s (%s); %s must be open between the nodes of both clusters, in both directions",
			s.node.NodeName(), sinceText(s.last, now), ls.cfg.Closed(s.node, s.last))
		if gossips {
			path.Problem += "; other traffic gets through, so it is being filtered"
		}
	case s.tooNarrow:
		path.Problem = fmt.Sprintf(
			"path MTU: %d-byte packets do not reach %s, but small ones do; raise the MTU between the clusters",
			smallestMTU, s.node.NodeName())
	default:
		path.OK = path.Known
	}
	path.Note = narrowNote(s, ls.mtuTo(s.node))
	path.Narrowed = s.limit > 0
	path.NoteIsNew = path.Note != "" && now.Sub(s.changed) < newsTime
	return path
}

// minMTUIPv6 is IPv6's minimum path MTU, in bytes (RFC 8200, section 5).
const minMTUIPv6 = 1280

// narrowNote describes the size limit for packets to a peer and when it
// changed. It is empty if there is no limit and no recent change.
func narrowNote(s linkState, full int) string {
	switch {
	case s.limit > 0:
		note := fmt.Sprintf(
			"path MTU: reduced to %d bytes for this peer because larger packets, up to %d, are dropped (before %s: %d)",
			s.limit, full, s.changed.UTC().Format(time.TimeOnly), s.before)
		if s.limit < minMTUIPv6 {
			note += fmt.Sprintf("; IPv6 needs %d", minMTUIPv6)
		}
		return note
	case !s.changed.IsZero() && time.Since(s.changed) < newsTime:
		return fmt.Sprintf("path MTU: restored to the full %d bytes (before %s: %d)",
			full, s.changed.UTC().Format(time.TimeOnly), s.before)
	}
	return ""
}

func sinceText(t, now time.Time) string {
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
