package main

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

// States of a peer.
const (
	peerConnected    = "connected"
	peerNotConnected = "not connected"
	peerJoining      = "joining"
	peerLeft         = "left"
)

const drainedPeer = "drained, so other clusters serve its global Services"

func newPeersCommand(e *env) *cobra.Command {
	f := formatTable
	var watching, visible bool
	cmd := &cobra.Command{
		Use:   "peers [NAME]",
		Short: "Show peer clusters and their connection state",
		Long: `Show peer clusters as seen from this node, or the details of the peer NAME.

States:
  connected      etcd is synced, gossip works, and recent probes passed in both directions
  not connected  one of those checks fails; the reason is shown below the table
  joining        the connection is being set up
  left           the peer disconnected; remove it with "clustermesh disconnect NAME"

Columns:
  OUT, IN   latest probe RTT and recent loss, as measured here and by the peer
  MTU       path MTU for pod traffic; "narrowed" if lower than the pods' MTU
  SYNC LAG  age of the latest update from the peer's etcd

Overlapping CIDRs are listed with their aliases (local names), and a path that is not direct
with its kind: public (1:1 NAT), transit/udp, transit/tcp or hub/NAME.

For a peer with an export scope, NAME also lists the namespaces, Services, pods and
policies that it can read from this cluster.

Exit codes:
  0  listed, whatever their state; use "clustermesh status" as a health check
  1  no such peer, or the request failed
  2  usage error, or no agent found`,
		Example: `  clustermesh peers
  clustermesh peers west --node east/node1
  clustermesh peers --watch
  clustermesh peers -o json | jq '.[] | select(.state != "connected") | .why'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: e.completePeers(),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if len(args) == 1 {
				return onePeer(args[0], visible).run(cmd.Context(), e, c, f, watching)
			}
			return allPeers.run(cmd.Context(), e, c, f, watching)
		},
	}
	e.outputFlag(cmd, &f)
	watchFlag(cmd, &watching)
	cmd.Flags().BoolVar(&visible, "visible", false, "with NAME, list what it can see even if it has no scope")
	cmd.AddCommand(newSetPathCommand(e), newSetScopeCommand(e))
	return cmd
}

var allPeers = query[[]api.Peer]{get: (*api.Client).Peers, watch: (*api.Client).WatchPeers, print: printPeers}

// onePeer asks for all, and is about one of them.
func onePeer(name string, visible bool) query[*api.Peer] {
	return query[*api.Peer]{
		get: func(c *api.Client, ctx context.Context) (*api.Peer, error) {
			peers, err := c.Peers(ctx)
			if err != nil {
				return nil, err
			}
			peer, err := findPeer(peers, name)
			if err != nil || peer.State == peerLeft || !visible && peer.Scope.Export.All() {
				return peer, err
			}
			if peer.Visible, err = c.PeerVisible(ctx, name); err != nil {
				peer.Warnings = append(peer.Warnings, fmt.Sprintf("cannot list what %s can see: %v", name, err))
			}
			return peer, nil
		},
		watch: func(c *api.Client, ctx context.Context) iter.Seq2[*api.Peer, error] {
			return func(yield func(*api.Peer, error) bool) {
				for peers, err := range c.WatchPeers(ctx) {
					var peer *api.Peer
					if err == nil {
						peer, err = findPeer(peers, name)
					}
					if !yield(peer, err) || err != nil {
						return
					}
				}
			}
		},
		print: func(p *printer, peer *api.Peer) {
			printPeer(p, peer)
			if peer.State != peerLeft {
				printPeerMore(p, peer)
				printVisible(p, peer)
			}
		},
	}
}

func findPeer(peers []api.Peer, name string) (*api.Peer, error) {
	var names []string
	for i := range peers {
		if peers[i].Name == name {
			return &peers[i], nil
		}
		names = append(names, peers[i].Name)
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("unknown peer %s: this cluster has no peers", name)
	}
	return nil, fmt.Errorf("unknown peer %s: the peers are %s", name, strings.Join(names, ", "))
}

// printPeers prints a row for each, and below why one is not connected.
func printPeers(p *printer, peers []api.Peer) {
	if len(peers) == 0 {
		p.printf("no peers; to add one, run clustermesh token create in the other cluster, then clustermesh connect TOKEN in this one\n")
		return
	}
	t := newTable("PEER", "ID", "STATE", "CONTROL", "GOSSIP", "OUT", "IN", "MTU", "SYNC LAG", "SINCE")
	t.status = 2
	for _, x := range peers {
		if x.State == peerLeft { // nothing else is so any more
			t.add(x.Name, x.ID, x.State, "", "", "", "", "", "", p.age(x.Since)+" ago")
			continue
		}
		t.add(x.Name, x.ID, x.State, planeWord(x.Control), planeWord(x.Gossip), pathCell(x.Out), pathCell(x.In), mtuCell(x), lag(x.SyncLag), p.age(x.Since)+" ago")
	}
	p.table(t)
	for _, x := range peers {
		if x.Path.Indirect() {
			p.printf("  %s: path %s\n", printable(x.Name), peerPathText(&x))
		}
		if x.Scope.Limited() {
			p.printf("  %s: %s\n", printable(x.Name), x.Scope)
		}
		if x.Drained {
			p.printf("  %s: %s\n", printable(x.Name), p.paint(yellow, drainedPeer))
		}
		for _, a := range x.Aliases {
			p.printf("  %s: %v (alias)\n", printable(x.Name), a)
		}
		for _, warning := range x.Warnings {
			p.printf("  warning: %s\n", printable(warning))
		}
		if x.State == peerConnected {
			if x.Out.NoteIsNew {
				p.printf("  %s\n", printable(x.Name+": "+x.Out.Note))
			}
			continue
		}
		for _, why := range x.Why {
			p.printf("  %s\n", p.paint(colourOf(x.State), printable(x.Name+": "+why)))
		}
	}
}

func planeWord(plane api.Plane) string {
	if plane.OK {
		return "ok"
	}
	return "broken"
}

func pathWord(path api.Path) string {
	switch {
	case !path.Known:
		return "unknown"
	case !path.OK:
		return "broken"
	}
	return "ok"
}

// pathCell is one direction in few words, "0.42 ms / 0%".
func pathCell(path api.Path) string {
	if word := pathWord(path); word != "ok" {
		return word
	}
	return fmt.Sprintf("%.2f ms / %.3g%%", path.RTT, path.Loss)
}

// mtuCell is what was measured out and in, in bytes, or the one number that both are.
func mtuCell(x api.Peer) string {
	switch out, in := x.Out.MTU, x.In.MTU; {
	case out == 0 && in == 0:
		return ""
	case x.Out.Narrowed && (out == in || in == 0):
		return fmt.Sprintf("%d narrowed", out)
	case x.Out.Narrowed:
		return fmt.Sprintf("%d narrowed / %d", out, in)
	case out == in || in == 0:
		return fmt.Sprint(out)
	case out == 0:
		return fmt.Sprint(in)
	default:
		return fmt.Sprintf("%d / %d", out, in)
	}
}

func lag(ms int64) string {
	if ms < 0 {
		return "no data yet"
	}
	return short(ms)
}

// short is a time in milliseconds, which counts below a second.
func short(ms int64) string {
	if ms < 1000 {
		return fmt.Sprintf("%dms", ms)
	}
	return duration(time.Duration(ms) * time.Millisecond)
}

// printPeer prints how a peer is, and what is missing.
func printPeer(p *printer, x *api.Peer) {
	if x.State == peerLeft {
		p.printf("%s (ID %d): %s %s ago\n", printable(x.Name), x.ID, p.paint(yellow, peerLeft), p.age(x.Since))
	} else {
		p.printf("%s (ID %d): %s, added %s ago\n", printable(x.Name), x.ID, p.paint(colourOf(x.State), printable(x.State)), p.age(x.Since))
	}
	for _, why := range x.Why {
		p.printf("  - %s\n", p.paint(colourOf(x.State), printable(why)))
	}
	if x.State == peerLeft {
		return
	}
	for _, warning := range x.Warnings {
		p.about("warning", p.paint(yellow, printable(warning)))
	}
	if x.Path != "" { // An agent of an earlier release does not report it.
		p.about("path", peerPathText(x))
	}
	if a := x.IDAlias; a.Real != 0 {
		p.about("alias ID", fmt.Sprintf("%d in this cluster; its own ID is %d", x.ID, a.Real))
	}
	if a := x.IDAlias; a.KnownAs != 0 {
		p.about("known as", fmt.Sprintf("it knows this cluster by the alias ID %d", a.KnownAs))
	}
	if x.Scope.Limited() {
		p.about("scope", x.Scope.String())
	}
	if x.Drained {
		p.about("traffic", p.paint(yellow, drainedPeer))
	}
	p.about("control plane", planeText(p, x.Control))
	p.about("gossip", planeText(p, x.Gossip))
	p.about("data path out", pathText(p, x.Out))
	p.about("data path in", pathText(p, x.In))
	p.about("sync lag", lag(x.SyncLag))
	p.about("clock", skew(x.ClockSkew))
	if x.Excess > 0 || x.Refused > 0 {
		p.about("entries", p.paint(red, entriesText(x)))
	}
}

// printPeerMore prints what is the same for long.
func printPeerMore(p *printer, x *api.Peer) {
	if x.Excess == 0 && x.Refused == 0 {
		p.about("entries", entriesText(x))
	}
	printLinks(p, x)
	p.about("nodes", fmt.Sprint(x.Nodes))
	for _, a := range x.Aliases {
		p.about("CIDR", a.String()+" (alias)")
	}
	p.about("our certificate", certUntil(p, x.CertExpires))
	p.about("its certificate", certUntil(p, x.PeerCertExpires))
	p.about("etcd", printable(strings.Join(x.StoreEndpoints, ", ")))
	p.about("peering API", printable(strings.Join(x.Endpoints, ", ")))
	p.about("version", printable(x.Version))
}

// about prints one line of what is known of a peer.
func (p *printer) about(what, text string) {
	if text == "" {
		text = "-"
	}
	p.printf("  %s  %s\n", pad(what, 15), text)
}

func planeText(p *printer, plane api.Plane) string {
	return withDetail(p, planeWord(plane), plane.Detail)
}

// narrowed marks the MTU of a path that packets are kept to.
func narrowed(path api.Path) string {
	if path.Narrowed {
		return " (narrowed)"
	}
	return ""
}

// pathText is all that is known of one direction.
func pathText(p *printer, path api.Path) string {
	var parts []string
	if path.Problem != "" {
		parts = append(parts, path.Problem)
	}
	if path.Known && path.Last >= 0 {
		if path.RTT > 0 {
			parts = append(parts, fmt.Sprintf("RTT %.2f ms", path.RTT))
		}
		parts = append(parts, fmt.Sprintf("%.3g%% lost", path.Loss), "last probe reply "+short(path.Last)+" ago")
	}
	if path.Known && path.Last < 0 {
		parts = append(parts, "no probe reply yet")
	}
	if path.MTU > 0 {
		parts = append(parts, fmt.Sprintf("pod MTU %d", path.MTU)+narrowed(path))
	}
	if path.Note != "" {
		parts = append(parts, path.Note)
	}
	if path.From != "" {
		parts = append(parts, "as "+path.From+" measures it")
	}
	return withDetail(p, pathWord(path), strings.Join(parts, ", "))
}

func withDetail(p *printer, word, detail string) string {
	text := word
	switch word {
	case "broken":
		text = p.paint(red, word)
	case "unknown":
		text = p.paint(yellow, word)
	}
	if detail != "" {
		text += ": " + printable(detail)
	}
	return text
}

// skew says how a peer's clock goes compared to this node's.
func skew(ms int64) string {
	d := short(max(ms, -ms))
	switch {
	case ms > 0:
		return d + " ahead"
	case ms < 0:
		return d + " behind"
	}
	return "in sync"
}

func entriesText(x *api.Peer) string {
	text := fmt.Sprintf("%d accepted (quota %d)", x.Entries, x.Quota)
	if x.Excess > 0 {
		text += fmt.Sprintf("; %d ignored over quota", x.Excess)
	}
	if x.Refused > 0 {
		text += fmt.Sprintf("; %d rejected", x.Refused)
	}
	return text
}

func certUntil(p *printer, t time.Time) string {
	if t.IsZero() {
		return "none"
	}
	return fmt.Sprintf("until %s (%s)", minute(t), p.until(t))
}

// minute is a time as people in several zones write it to each other.
func minute(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }
