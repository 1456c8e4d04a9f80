package causes

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"

	"causeway/lb/outcome"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
)

// checkTraffic assigns each recorded failure to a finding.
func (d *diagnosis) checkTraffic() {
	resolved := map[stream]bool{}
	for _, a := range d.attempts {
		if q := a.record.DNS; q != nil && a.failure == "" && q.RCode == "NOERROR" {
			resolved[a.stream()] = true
		}
	}
	for _, a := range d.attempts {
		if a.record.DNS != nil && isSearchExpansion(a.stream(), resolved) {
			continue
		}
		if like := d.classify(a); like.id != "" {
			like.target = a.target
			f := d.find(like)
			f.failures = append(f.failures, a)
		}
	}
}

// isSearchExpansion reports whether a query is a name that the client did resolve,
// with a search domain appended. Resolvers expect those to fail.
func isSearchExpansion(s stream, resolved map[stream]bool) bool {
	for {
		i := strings.LastIndexByte(s.target, '.')
		if i < 0 {
			return false
		}
		s.target = s.target[:i]
		if resolved[s] {
			return true
		}
	}
}

func like(id ID, r role, variant string, describe func(*finding) (string, string)) finding {
	return finding{id: id, variant: variant, role: r, describe: describe}
}

// classify returns the finding for an attempt, without an ID if it succeeded.
func (d *diagnosis) classify(a *attempt) finding {
	switch q := a.record.DNS; {
	case a.failure != "" && filterFixes[a.reason()] != "":
		return rejectedByFilter(a)
	case a.failure != "" && a.to.Hint != "":
		return dialedRealIP(a) // Also if a policy denies it as an external host.
	case a.failure == outcome.FailureDenied:
		return denial(a)
	case a.failure == outcome.FailureUnresolved, q != nil && d.Service == nil && lacksExport(q):
		return unresolved(a)
	case q != nil && (a.failure != "" || q.RCode == "SERVFAIL" || (q.RCode == "NXDOMAIN" && d.Service != nil)):
		return like(DNSFailed, independent, q.RCode, func(f *finding) (string, string) {
			return fmt.Sprintf("DNS queries from %s for %s get %s from %s", f.clients(), f.each((*attempt).query),
					cmp.Or(q.RCode, "no response"), podName(f.latest().to)),
				"check the DNS server, and that the Service also exists in the client's cluster"
		})
	case q == nil && a.to.Port == 53 && a.failure != "" && a.reason() != "" && !d.isSubject(a):
		return like(DNSFailed, independent, a.reason(), func(f *finding) (string, string) {
			return fmt.Sprintf("DNS traffic from %s to %s is dropped: %s", f.clients(), workloadName(f.latest().to), a.reason()),
				"check the DNS server's pods"
		})
	case a.reason() == "no route", a.reason() == "no listener":
		f := like(NoRoute, independent, "", func(f *finding) (string, string) {
			return fmt.Sprintf("no route matches %s from %s", f.each(requestText), f.clients()),
				"compare the routes' hostnames and matches with the request, using clustermesh gateway explain"
		})
		f.configured = true
		return f
	case a.waitedInVain():
		f := like(BackendSlow, symptom, "L4", func(f *finding) (string, string) {
			return fmt.Sprintf("%s accepted connections and data from %s, but sent nothing before the client closed them",
				d.backendNames(f), f.clients()), "check the application and what it waits for, unless its protocol is one-way"
		})
		f.doubtful = !d.responds[a.target]
		return f
	case a.failure == "":
		return finding{}
	case d.foundTableFull(a):
		return tableFull(d.tableFullDrop(a).record.Node)
	case a.reason() != "":
		return d.byReason(a)
	case a.connection != nil:
		return d.byConnection(a)
	}
	return d.byResponse(a)
}

// isSubject reports whether an attempt dialed the Service that is being diagnosed.
func (d *diagnosis) isSubject(a *attempt) bool {
	return a.record.Service != nil && a.record.Service.Name.String() == d.subject
}

func denial(a *attempt) finding {
	var names []string
	for _, p := range a.record.Policies {
		names = append(names, p.Kind+" "+path.Join(p.Namespace, p.Name))
	}
	policies := cmp.Or(list(names), "a network policy")
	direction := cmp.Or(a.record.Direction, flow.Egress)
	id := EgressDenied
	r := blocker
	switch {
	case a.reason() == outcome.DeniedAtBackend: // The backend's own record is missing.
		id = IngressDenied
	case a.reason() != "" && a.reason() != "denied by policy":
		id = SourceDenied
		policies = "a list of source ranges"
	case a.record.DNS != nil || a.to.Port == 53:
		id = DNSDenied
		r = independent
	case direction == flow.Ingress:
		id = IngressDenied
	}
	if a.record.Request != nil {
		r = independent // The client gets a response at once.
	}
	f := like(id, r, policies+string(a.stream().kind), func(f *finding) (text, fix string) {
		last := f.latest()
		what := fmt.Sprintf("connections to %s port %d", workloadName(last.to), last.to.Port)
		fix = fmt.Sprintf("clustermesh policy explain %s %s:%d", podName(last.from), podName(last.to), last.to.Port)
		if last.to.WorkloadKind == flow.ServiceKind {
			fix = fmt.Sprintf("clustermesh policy explain %s service/%s:%d", podName(last.from), last.target, last.to.Port)
		}
		switch q := last.record.Request; {
		case id == SourceDenied:
			fix = "add the client's IP to loadBalancerSourceRanges or to the route's allowed sources"
			return fmt.Sprintf("%s rejects %s from %s", policies, what, f.clients()), fix
		case q != nil:
			what = f.each(requestText) + " to " + workloadName(last.to)
			fix += " --request " + shellQuoted(strings.TrimSpace(q.Method+" "+cmp.Or(q.Path, "/"))) + hostFlags(q)
		case last.record.DNS != nil:
			what = "DNS queries for " + f.each((*attempt).query)
			return fmt.Sprintf("%s denies %s from %s", policies, what, f.clients()), "add the name to the policy's rules.dns"
		case id == DNSDenied:
			what = "DNS traffic to " + workloadName(last.to)
		}

		// Only a header says so, which an application may have passed on from its own backend.
		if last.reason() == outcome.DeniedAtBackend {
			return fmt.Sprintf("the responses to %s from %s say that a network policy denies them, but no record of %s confirms it",
					what, f.clients(), path.Join(last.to.Cluster, last.to.Node)),
				"see the rules with " + fix + "; if they allow it, the backend passes on the denial of a request of its own"
		}
		return fmt.Sprintf("%s denies %s from %s, at %s on %s", policies, what, f.clients(), direction, last.record.Node),
			"if that is not intended, see the rules with " + fix
	})
	f.configured = true
	return f
}

// hostFlags makes policy explain evaluate the Host that the client has sent. Flows do not record the
// SNI, which clients take from the same URL.
func hostFlags(q *flow.Request) (flags string) {
	if q.Host == "" {
		return ""
	}
	if q.TLS {
		name := (&url.URL{Host: q.Host}).Hostname()
		flags = " --server-name " + shellQuoted(name)
	}
	return flags + " --header " + shellQuoted("Host: "+q.Host)
}

// shellQuoted keeps a client's path from becoming a command when it is pasted.
func shellQuoted(text string) string { return "'" + strings.ReplaceAll(text, "'", "%27") + "'" }

func requestText(a *attempt) string {
	q := a.record.Request
	if q == nil {
		return "connections to port " + strconv.Itoa(int(a.to.Port))
	}
	return strings.TrimSpace(q.Method + " " + q.Path)
}

// byReason classifies an attempt that a proxy or the datapath has ended. The
// reasons are their constant texts.
func (d *diagnosis) byReason(a *attempt) finding {
	reason := a.reason()
	switch reason {
	case "service has no backend", "no backend":
		r := blocker
		if a.record.Request != nil || (a.record.Total.Packets == 0 && d.hasBackends()) {
			r = symptom // A proxy also runs out of backends that it cannot connect to.
		}
		return like(NoBackend, r, strconv.Itoa(int(r)), func(f *finding) (string, string) {
			return fmt.Sprintf("%s had no usable backend for %s on %s", f.target, f.clients(), f.latest().record.Node),
				"check the pods' readiness, the Service's selector and port names, and its traffic policy"
		})
	case "no endpoint or service at the address":
		if d.Service == nil || !d.dialedWrongPort(a) {
			break
		}
		return like(WrongPort, independent, "", func(f *finding) (string, string) {
			ports := f.each(func(a *attempt) string { return fmt.Sprintf("%d/%s", a.to.Port, a.record.Protocol) })
			return fmt.Sprintf("%s connects to port %s, which %s does not declare", f.clients(), ports, f.target),
				"use the Service's port, not its targetPort, or add the port to the Service"
		})
	case "connect failed", "backend's node lost":
		return unexplained(a, "the proxy cannot connect to the backends")
	case "client gone", "timeout", "body timeout", "quiet for too long":
		if _, chosen := a.backend(); !chosen {
			return unexplained(a, "they end before a backend is chosen")
		}
		if q := a.record.Request; q != nil && q.Retries > 0 {
			// The time may have been spent on another backend than the recorded one.
			return unexplained(a, "they end while the proxy retries")
		}
		return like(BackendSlow, symptom, "", describeSlow)
	case "backend stalled":
		return like(BackendSlow, symptom, "body", func(f *finding) (string, string) {
			return fmt.Sprintf("%s began to respond to %s, and then sent nothing until the client gave up",
				d.backendNames(f), f.each(requestText)), "check the application and what it waits for, and whether it is overloaded"
		})
	case "backend closed early", "backend reset", "backend refused", "connection lost":
		return d.reset()
	case "route is invalid", "invalid backend", "unknown filter":
		route := "a route"
		if q := a.record.Request; q != nil {
			route = cmp.Or(q.Route, route)
		}
		return like(RouteInvalid, independent, route, func(f *finding) (string, string) {
			return fmt.Sprintf("%s rejects %s: %s", route, f.each(requestText), reason), routeFix
		})
	}
	if fix, ok := tlsFixes[reason]; ok {
		id := TLSFailed
		if strings.Contains(a.record.Detail, proxyrecord.Expired) {
			id = CertificateExpired
			fix = "renew the certificate, or correct the clock"
		}
		return like(id, independent, reason, describeReason(fix))
	}
	if a.record.Request != nil {
		return like(ProxyRejected, independent, reason, describeReason("see clustermesh l7 stats on that node"))
	}
	return like(Dropped, blocker, reason, describeReason(`see "Drop reasons" in the troubleshooting guide`))
}

// dialedWrongPort reports whether an attempt ended at an IP of the Service, on a
// port that it lacks. At any other IP the port is a backend's, not the dialed one.
func (d *diagnosis) dialedWrongPort(a *attempt) bool {
	atService := a.to.WorkloadKind == flow.ServiceKind
	for _, f := range d.Service.Frontends {
		if f.Address != a.to.IP {
			continue
		}
		if f.Port == a.to.Port && string(f.Protocol) == a.record.Protocol {
			return false
		}
		atService = true
	}
	return atService
}

const routeFix = "correct the route's backendRefs or filters; its status has the details"

// tlsFixes has the proxies' reasons for failed TLS.
var tlsFixes = map[string]string{
	"origin certificate rejected": "give the server a certificate for that name from the CA in originatingTLS",
	"origin TLS failed":           "check that the server accepts TLS on that port",
	"backend TLS failed":          "check the backend's certificate against the BackendTLSPolicy or originatingTLS",
	"TLS renegotiation failed":    "check the certificate in originatingTLS, or allow the name by serverNames alone",
	"client TLS failed":           "check that the client trusts the CA of clustermesh policy ca, or of terminatingTLS",
	"TLS key unavailable":         "see clustermesh policy status, which names the Secret",
	"certificate rate limit":      "reduce the number of new server names that are inspected",
	"TLS handshake failed":        "check the listener's hostname and certificate, and that clients trust its CA",
	"TLS handshake timeout":       "check the clients, and the MTU on the way to the gateway",
}

func describeReason(fix string) func(*finding) (string, string) {
	return func(f *finding) (string, string) {
		last := f.latest()
		text := fmt.Sprintf("traffic from %s to %s fails on %s: %s", f.clients(), f.target, last.record.Node, last.reason())
		if last.record.Detail != "" {
			text += ": " + last.record.Detail
		}
		return text, fix
	}
}

func describeSlow(f *finding) (string, string) {
	var longest time.Duration
	for _, a := range f.failures {
		if q := a.record.Request; q != nil {
			longest = max(longest, q.Latency)
		}
	}
	ends := f.each(func(a *attempt) string {
		if a.reason() == "client gone" {
			return "the client gave up"
		}
		if q := a.record.Request; q != nil && q.Protocol == "grpc" {
			return "the call's deadline or the proxy's timeout expired"
		}
		return "the proxy's timeout expired"
	})
	return fmt.Sprintf("%s did not respond to %s in time: %s after up to %s",
			f.each(func(a *attempt) string { return podName(a.to) }), f.each(requestText), ends, longest.Round(time.Millisecond)),
		"check the application and what it waits for, or raise the timeout"
}

func (d *diagnosis) reset() finding {
	return like(BackendReset, independent, "", func(f *finding) (string, string) {
		return fmt.Sprintf("%s accepted connections, then reset or closed them before the response was complete",
			d.backendNames(f)), "check the pods' logs and restarts for crashes or out-of-memory kills"
	})
}

func unexplained(a *attempt, what string) finding {
	kind := "connections"
	if a.record.Request != nil {
		kind = "requests"
	}
	return like(Unknown, symptom, what, func(f *finding) (string, string) {
		fix := "reproduce the failure while clustermesh observe --follow runs"
		if a.to.WorkloadKind == flow.ClusterIPKind {
			fix = "kube-proxy balances it; if you have not yet, run clustermesh troubleshoot service/" + f.target
		}
		return fmt.Sprintf("%s from %s to %s fail, and no evidence shows why: %s", kind, f.clients(), f.target, what), fix
	})
}

// byConnection classifies a connection that no node has dropped.
func (d *diagnosis) byConnection(a *attempt) finding {
	c := a.connection
	b, chosen := a.backend()
	switch {
	case d.forwardProblem(a) != "":
		return d.forwardDropped(a)
	case !chosen:
	case a.failure == outcome.FailureRefused:
		return d.refusal(b, a.at)
	case a.failure == outcome.FailureReset:
		return d.reset()
	case c.State == flow.StateNeverArrived, c.State == flow.StateReplyLost:
		from := c.Egress.Node
		to := a.to.Cluster + "/" + a.to.Node
		if c.State == flow.StateReplyLost {
			from, to = to, from
		}
		text := fmt.Sprintf("packets that %s sends to %s do not arrive", from, to)
		return like(PacketsLost, blocker, text, fixed(text,
			"check the routes and firewall rules between the nodes; clustermesh status on them may name the port"))
	case c.State == flow.StateArrived && !accepted(c):
		return d.silence()
	}
	return unexplained(a, "they are "+string(a.failure))
}

func (d *diagnosis) silence() finding {
	return like(BackendSilent, blocker, "", func(f *finding) (string, string) {
		return fmt.Sprintf("connections reach the node of %s, and no policy denies them, but the pod does not reply",
			d.backendNames(f)), "check the pod's own firewall, and whether its listen backlog is full"
	})
}

// byResponse classifies a request for which no proxy gives a reason.
func (d *diagnosis) byResponse(a *attempt) finding {
	q := a.record.Request
	if q == nil {
		return unexplained(a, "they are "+string(a.failure))
	}
	status := "HTTP " + strconv.Itoa(q.Status)
	if a.failure == outcome.FailureGRPC {
		status = "gRPC status " + strconv.Itoa(*q.GRPC)
	}
	// A peer that does not share requests omits the path, and its proxy's reason.
	mayBeProxy := q.Status == 0 || (q.Status >= 502 && q.Status <= 504) || a.failure == outcome.FailureGRPC
	if (q.Path == "" && mayBeProxy) || q.Status == 0 {
		cluster, _, _ := strings.Cut(a.record.Node, "/")
		return unexplained(a, fmt.Sprintf("the records from %s do not show whether the backend or the proxy ended them", cluster))
	}
	return like(BackendError, independent, status, func(f *finding) (string, string) {
		return fmt.Sprintf("%s responded to %s with %s", d.backendNames(f), f.each(requestText), status),
			"check the application's logs; the network delivered the requests"
	})
}
