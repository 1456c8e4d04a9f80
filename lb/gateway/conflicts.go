package gateway

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// portUse holds the listeners of each port, by hostname.
type portUse map[routing.Port]map[string]*listener

func (u portUse) add(l *listener) {
	if u[l.port()] == nil {
		u[l.port()] = map[string]*listener{}
	}
	u[l.port()][l.Hostname] = l
}

// conflictWith returns why two listeners of one port cannot be told apart, or nil.
func (l *listener) conflictWith(other *listener) *problem {
	sameName := l.Hostname == other.Hostname
	port := portName(l.transport(), l.Port)
	switch {
	case l.Protocol == other.Protocol && sameName && l.Protocol != routing.TCP && l.Protocol != routing.UDP:
		return problemf(gatewayv1.ListenerReasonHostnameConflict, "another listener has port %s and the same hostname", port)
	case sameName || (l.Protocol != other.Protocol && !(l.usesTLS() && other.usesTLS())):
		return problemf(gatewayv1.ListenerReasonProtocolConflict, "another listener uses port %s for an incompatible protocol", port)
	}
	return nil
}

// admit marks the conflicts of one object's listeners, and adds the others. An
// earlier object's listener wins. Within one object, neither does.
func (u portUse) admit(listeners []listener) {
	var candidates []*listener
	for i := range listeners {
		l := &listeners[i]
		if !l.hasPort {
			continue
		}
		other := u[l.port()][l.Hostname]
		if other == nil {
			for _, other = range u[l.port()] {
				break // they are compatible, so any one stands for all
			}
		}
		if other != nil {
			l.conflict = l.conflictWith(other)
		}
		l.hasPort = l.conflict == nil
		if l.hasPort {
			candidates = append(candidates, l)
		}
	}
	for _, l := range candidates {
		for _, other := range candidates {
			if l.conflict == nil && other != l && other.port() == l.port() {
				l.conflict = l.conflictWith(other)
			}
		}
		l.hasPort = l.conflict == nil
		if l.hasPort {
			u.add(l)
		}
	}
}

// markHolders sets mayHold, once all of a Gateway's listeners have been admitted.
func (u portUse) markHolders(listeners []listener) {
	for i := range listeners {
		l := &listeners[i]
		if l.Hostname == "" || checkHostname(l.Hostname, true) != nil {
			continue
		}

		for _, other := range u[l.port()] {
			if other == l {
				continue
			}
			l.mayHold = l.conflictWith(other) == nil
			if !l.mayHold {
				break
			}
		}
	}
}

// markOverlaps finds HTTPS listeners between which a browser may reuse a connection.
func (u portUse) markOverlaps() {
	for _, listeners := range u {
		hostnames := map[string][]*listener{}
		certificates := map[string][]*listener{}
		for _, l := range listeners {
			if l.Protocol != routing.HTTPS {
				continue
			}
			hostnames[l.Hostname] = append(hostnames[l.Hostname], l)
			for _, name := range l.certificateNames {
				if users := certificates[name]; len(users) == 0 || users[len(users)-1] != l {
					certificates[name] = append(users, l)
				}
			}
		}
		markOverlapping(hostnames, true, problemf(gatewayv1.ListenerReasonOverlappingHostnames, "the hostname overlaps that of another listener on this port"))
		markOverlapping(certificates, false, problemf(gatewayv1.ListenerReasonOverlappingCertificates,
			"a certificate covers a name that one of another listener on this port covers: requests on a reused connection get 421"))
	}
}

// markOverlapping marks the listeners that share a name, or whose name another's
// wildcard covers. Unless deep is set, a wildcard stands for one label.
func markOverlapping(users map[string][]*listener, deep bool, p *problem) {
	overlapping := map[string]bool{}
	for name, own := range users {
		if len(own) > 1 {
			overlapping[name] = true
		}
		for rest := name; rest != ""; {
			wider := ""
			_, rest, _ = strings.Cut(rest, ".")
			if rest != "" {
				wider = "*." + rest
			}
			if others := users[wider]; wider != name && len(others) > 0 && (len(others)+len(own) > 2 || others[0] != own[0]) {
				overlapping[name], overlapping[wider] = true, true
			}
			if !deep {
				break
			}
		}
	}
	for name := range overlapping {
		for _, l := range users[name] {
			l.overlap = p
		}
	}
}
