package peercmd

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

const drainedPeer = "drained, so other clusters serve its global Services"

func NewPeersCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	var watching, visible bool
	cmd := &cobra.Command{
		Use:   "peers [NAME]",
		Short: "Show peer clusters and their connection state",
		Long: `Show peer clusters as seen from this node, or the details of the peer NAME.

States:
  connected      etcd is synced, gossip works, and recent probes passed in both directions
  not connected  one of those checks fails; the reason is shown below the table
  joining        the connection is being set up
  unknown        the agent has just restarted, and has not heard from the peer yet
  left           the peer disconnected; remove it with "clustermesh disconnect NAME"

Columns:
  OUT, IN   latest probe RTT and recent loss, as measured here and by the peer
  MTU       path MTU for pod traffic; "narrowed" if lower than the pods' MTU
  SYNC LAG  age of the latest update from the peer's etcd
  SINCE     when the peer's current state began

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
		ValidArgsFunction: e.CompletePeers(),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if len(args) == 1 {
				return onePeer(args[0], visible).Run(cmd.Context(), e, c, f, watching)
			}
			return allPeers.Run(cmd.Context(), e, c, f, watching)
		},
	}
	e.OutputFlag(cmd, &f)
	cli.WatchFlag(cmd, &watching)
	cmd.Flags().BoolVar(&visible, "visible", false, "with NAME, list what it can see even if it has no scope")
	cmd.AddCommand(newSetPathCommand(e), newSetScopeCommand(e), newSetLabelsCommand(e), newSetPodIPsCommand(e),
		newForgetCommand(e))
	return cmd
}

var allPeers = cli.Query[[]api.Peer]{Get: (*api.Client).Peers, Watch: (*api.Client).WatchPeers, Print: printPeers}

// onePeer returns a query that fetches all peers and selects one.
func onePeer(name string, visible bool) cli.Query[*api.Peer] {
	return cli.Query[*api.Peer]{
		Get: func(c *api.Client, ctx context.Context) (*api.Peer, error) {
			peers, err := c.Peers(ctx)
			if err != nil {
				return nil, err
			}
			peer, err := findPeer(peers, name)
			if err != nil || peer.State == render.PeerLeft || (!visible && peer.Scope.Export.All()) {
				return peer, err
			}
			if peer.Visible, err = c.PeerVisible(ctx, name); err != nil {
				peer.Warnings = append(peer.Warnings, fmt.Sprintf("cannot list what %s can see: %v", name, err))
			}
			return peer, nil
		},
		Watch: func(c *api.Client, ctx context.Context) iter.Seq2[*api.Peer, error] {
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
		Print: func(p *render.Printer, peer *api.Peer) {
			PrintPeer(p, peer)
			if peer.State != render.PeerLeft {
				printPeerDetails(p, peer)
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

// printPeers prints a row per peer, followed by the reasons for any that are
// disconnected.
func printPeers(p *render.Printer, peers []api.Peer) {
	if len(peers) == 0 {
		p.Printf("no peers; to add one, run clustermesh token create in the other cluster, then clustermesh connect TOKEN in this one\n")
		return
	}
	t := render.NewTable("PEER", "ID", "STATE", "CONTROL", "GOSSIP", "OUT", "IN", "MTU", "SYNC LAG", "SINCE")
	t.Optional("ID", "SYNC LAG", "MTU", "IN", "OUT", "GOSSIP", "CONTROL")
	t.Status = 2
	for _, x := range peers {
		if x.State == render.PeerLeft { // the other fields are stale
			t.Add(x.Name, x.ID, x.State, "", "", "", "", "", "", p.Age(x.Since)+" ago")
			continue
		}
		t.Add(x.Name, x.ID, x.State, planeWord(x.Control), planeWord(x.Gossip), pathCell(x.Out), pathCell(x.In), mtuCell(x), lag(x.SyncLag), stateAge(p, x))
	}
	p.Table(t)
	for _, x := range peers {
		if x.Path.Indirect() {
			p.Printf("  %s: path %s\n", render.Printable(x.Name), peerPathText(&x))
		}
		if x.Scope.Limited() {
			p.Printf("  %s: %s\n", render.Printable(x.Name), x.Scope)
		}
		if labels := labelsText(&x); labels != "" {
			p.Printf("  %s: labels %s\n", render.Printable(x.Name), labels)
		}
		if x.Drained {
			p.Printf("  %s: %s\n", render.Printable(x.Name), p.Paint(render.Yellow, drainedPeer))
		}
		for _, line := range cidrLines(&x) {
			p.Printf("  %s: %s\n", render.Printable(x.Name), line)
		}
		for _, warning := range x.Warnings {
			p.Item("  warning: ", "", warning)
		}
		if x.State == render.PeerConnected {
			if x.Out.NoteIsNew {
				p.Item("  ", "", x.Name+": "+x.Out.Note)
			}
			continue
		}
		for _, why := range x.Why {
			p.Item("  ", render.ColorOf(x.State), x.Name+": "+why)
		}
	}
}

// stateAge returns when a peer's state began.
func stateAge(p *render.Printer, x api.Peer) string {
	if x.StateSince.IsZero() {
		return "unknown"
	}
	return p.Age(x.StateSince) + " ago"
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

// pathCell formats one direction's latency and loss, as in "0.42 ms / 0%".
func pathCell(path api.Path) string {
	if word := pathWord(path); word != "ok" {
		return word
	}
	return fmt.Sprintf("%.2f ms / %.3g%%", path.RTT, path.Loss)
}

// mtuCell formats the outbound and inbound MTU, or one number if they are equal.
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
	return shortDuration(ms)
}

// shortDuration formats a time given in milliseconds, keeping that precision
// below one second.
func shortDuration(ms int64) string {
	if ms < 1000 {
		return fmt.Sprintf("%dms", ms)
	}
	return render.Duration(time.Duration(ms) * time.Millisecond)
}

// PrintPeer prints a peer's state and problems.
func PrintPeer(p *render.Printer, x *api.Peer) {
	if x.State == render.PeerLeft {
		p.Printf("%s (ID %d): %s %s ago\n", render.Printable(x.Name), x.ID, p.Paint(render.Yellow, render.PeerLeft), p.Age(x.Since))
	} else {
		state := p.Paint(render.ColorOf(x.State), render.Printable(x.State))
		if x.State != render.PeerConnected && !x.StateSince.IsZero() {
			state += " for " + p.Age(x.StateSince)
		}
		p.Printf("%s (ID %d): %s, added %s ago\n", render.Printable(x.Name), x.ID, state, p.Age(x.Since))
	}
	for _, why := range x.Why {
		p.Printf("  - %s\n", p.Paint(render.ColorOf(x.State), render.Printable(why)))
	}
	if x.State == render.PeerLeft {
		return
	}
	for _, warning := range x.Warnings {
		printField(p, "warning", p.Paint(render.Yellow, render.Printable(warning)))
	}
	printField(p, "path", peerPathText(x))
	if a := x.IDAlias; a.Real != 0 {
		printField(p, "alias ID", fmt.Sprintf("%d in this cluster; its own ID is %d", x.ID, a.Real))
	}
	if a := x.IDAlias; a.KnownAs != 0 {
		printField(p, "known as", fmt.Sprintf("it knows this cluster by the alias ID %d", a.KnownAs))
	}
	if x.Scope.Limited() {
		printField(p, "scope", x.Scope.String())
	}
	if labels := labelsText(x); labels != "" {
		printField(p, "labels", labels)
	}
	if x.Drained {
		printField(p, "traffic", p.Paint(render.Yellow, drainedPeer))
	}

	x = withoutRepeats(x)
	printField(p, "control plane", planeText(p, x.Control))
	printField(p, "gossip", planeText(p, x.Gossip))
	printField(p, "data path out", pathText(p, x.Out))
	printField(p, "data path in", pathText(p, x.In))
	printField(p, "sync lag", lag(x.SyncLag))
	printField(p, "clock", skewText(x.ClockSkew))
	if x.Excess > 0 || x.Refused > 0 {
		printField(p, "entries", p.Paint(render.Red, entriesText(x)))
	}
}

// withoutRepeats returns a copy of a peer whose components do not repeat its reasons.
func withoutRepeats(x *api.Peer) *api.Peer {
	brief := *x
	if x.Out.Silent() && x.In.Silent() {
		brief.In.Problem = "" // It has the same advice from the other side.
	}
	for _, text := range []*string{&brief.Control.Detail, &brief.Gossip.Detail, &brief.Out.Problem, &brief.In.Problem} {
		if slices.Contains(x.Why, *text) {
			*text = ""
		}
	}
	return &brief
}

// printPeerDetails prints the details that rarely change.
func printPeerDetails(p *render.Printer, x *api.Peer) {
	if x.Excess == 0 && x.Refused == 0 {
		printField(p, "entries", entriesText(x))
	}
	printLinks(p, x)
	printField(p, "nodes", fmt.Sprint(x.Nodes))
	for _, line := range cidrLines(x) {
		printField(p, "CIDR", line)
	}
	printField(p, "our certificate", certUntil(p, x.CertExpires))
	printField(p, "its certificate", certUntil(p, x.PeerCertExpires))
	printField(p, "etcd", render.Printable(strings.Join(x.StoreEndpoints, ", ")))
	printField(p, "peering API", render.Printable(strings.Join(x.Endpoints, ", ")))
	printField(p, "version", render.Printable(x.Version))
}

// printField prints one labeled line about a peer.
func printField(p *render.Printer, what, text string) {
	if text == "" {
		text = "-"
	}
	p.Printf("  %s  %s\n", render.Pad(what, 15), text)
}

func planeText(p *render.Printer, plane api.Plane) string {
	return withDetail(p, planeWord(plane), plane.Detail)
}

// clampedSuffix marks a path MTU to which packets are clamped.
func clampedSuffix(path api.Path) string {
	if path.Narrowed {
		return " (narrowed)"
	}
	return ""
}

// pathText formats all measurements of one direction.
func pathText(p *render.Printer, path api.Path) string {
	var parts []string
	if path.Problem != "" {
		parts = append(parts, path.Problem)
	}
	if path.Known && path.Last >= 0 {
		if path.RTT > 0 {
			parts = append(parts, fmt.Sprintf("RTT %.2f ms", path.RTT))
		}
		parts = append(parts, fmt.Sprintf("%.3g%% lost", path.Loss), "last probe reply "+shortDuration(path.Last)+" ago")
	}
	if path.Known && path.Last < 0 {
		parts = append(parts, "no probe reply yet")
	}
	if path.MTU > 0 {
		parts = append(parts, fmt.Sprintf("pod MTU %d", path.MTU)+clampedSuffix(path))
	}
	if path.Note != "" {
		parts = append(parts, path.Note)
	}
	if path.From != "" {
		parts = append(parts, "as "+path.From+" measures it")
	}
	return withDetail(p, pathWord(path), strings.Join(parts, ", "))
}

func withDetail(p *render.Printer, word, detail string) string {
	text := word
	switch word {
	case "broken":
		text = p.Paint(render.Red, word)
	case "unknown":
		text = p.Paint(render.Yellow, word)
	}
	if detail != "" {
		text += ": " + render.Printable(detail)
	}
	return text
}

// skewText describes a peer's clock skew relative to this node.
func skewText(ms int64) string {
	d := shortDuration(max(ms, -ms))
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

func certUntil(p *render.Printer, t time.Time) string {
	if t.IsZero() {
		return "none"
	}
	return fmt.Sprintf("until %s (%s)", render.Timestamp(t), p.Until(t))
}
