package peercmd

import (
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// peerPathText describes the path to a peer in full.
func peerPathText(x *api.Peer) string {
	t := x.Transit
	if t == nil || !t.Up {
		return render.Printable(x.PathText())
	}
	text := fmt.Sprintf("%s through %s, RTT %.2f ms", x.PathText(), strings.Join(t.Via, ", "), api.Milliseconds(t.RTT))
	if t.Spoke {
		text += "; this cluster is a hub for it"
	}
	if t.UDPLoss > 0 && !t.AvoidsUDP() {
		text += fmt.Sprintf(", UDP loss %.1f%%", 100*t.UDPLoss)
	}
	switch t.Reason {
	case transit.ReasonForced:
		text += "; the transport is forced"
	case transit.ReasonUDPDown:
		text += "; no UDP link works"
	case transit.ReasonTCPDown:
		text += "; no TCP link works"
	}
	if t.Error != "" {
		text += "; " + t.Error
	}
	return render.Printable(text)
}

// printLinks prints this node's links to a peer, if it is a transit node.
func printLinks(p *render.Printer, x *api.Peer) {
	if x.Transit == nil {
		return
	}
	for _, l := range x.Transit.Links {
		use := "pod traffic"
		direction := "from"
		state := p.Paint(render.Red, "down")
		if l.Control {
			use = "control"
		}
		if l.Connections > 1 {
			use += fmt.Sprintf(", %d connections", l.Connections)
		}
		if l.Proxied {
			use += ", through a proxy"
		}
		if l.Dialed {
			direction = "to"
		}
		if l.Up {
			state = fmt.Sprintf("RTT %.2f ms, up %s", api.Milliseconds(l.RTT), p.Age(l.Since))
		}
		printField(p, "link", render.Printable(fmt.Sprintf("%s %s %s at %s (%s): ", l.Transport, direction, l.Remote, l.Address, use))+state)
	}
}

// TransitText describes the cluster's transit nodes, or returns "".
func TransitText(s *transit.Status) string {
	if s == nil {
		return ""
	}
	if !s.Running {
		return "not running"
	}
	var nodes []string
	for _, r := range s.Relays {
		nodes = append(nodes, r.Name)
		if !r.Up {
			nodes[len(nodes)-1] += " (down)"
		}
	}
	text := "through " + strings.Join(nodes, ", ")
	if s.Listen != "" {
		text += "; this node accepts links at " + s.Listen
	}
	return render.Printable(text)
}
