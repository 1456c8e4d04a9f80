package observe

import (
	"crypto/tls"
	"net/netip"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing/proxyrecord"
	"causeway/policy"
)

var handshakeFailed = exchange.ErrHandshake.Error()

// outcomes is a guard that remembers its decisions, as gate.Pass does.
type outcomes interface {
	Outcome(method, path []byte) (denied netip.AddrPort, audited bool)
}

// Forwarding records the start of a TCP connection that the proxy forwards as it is.
// The datapath sees both of its legs, but cannot tell them from those that carry
// requests, which do not count as a client's connections.
func (o *Observer) Forwarding(r *exchange.Record) {
	c := r.Client
	if c.AtBackend() || !o.cfg.Records.Enabled() || !o.cfg.Records.Admit() {
		return
	}

	out := proxyrecord.Record{
		Protocol: proxyrecord.ForwardedTCP, End: r.Began, Client: c.Address, Frontend: c.Frontend,
		Backend: r.Endpoint.Address(), Service: o.serviceOf(r),
	}
	if c.Original != nil {
		setOriginal(&out, c.Original)
	}
	o.cfg.Records.Add(&out)
}

// addRecord buffers a request for the agent's flow records, or a TCP connection that
// was rejected or audited.
func (o *Observer) addRecord(r *exchange.Record) {
	c := r.Client
	var denied netip.AddrPort
	var audited bool
	if pass, ok := c.Guard.(outcomes); ok {
		denied, audited = pass.Outcome(r.Method, r.Path)
	}

	if (r.Protocol == exchange.TCP && r.Local == "" && !audited) || !o.cfg.Records.Admit() {
		return
	}

	out := proxyrecord.Record{
		Protocol: proxyrecord.Protocol(r.Protocol), Denied: exchange.IsDenial(r.Local),
		Audited: audited,
		End:     r.Began.Add(r.Took), Took: r.Took, Client: c.Address, Frontend: c.Frontend,
		Service: o.serviceOf(r),
		Method:  r.Method, Host: proxyrecord.CleanHost(r.Host), Path: proxyrecord.CleanPath(r.Path),
		Status: r.Status, GRPC: r.GRPC, Retries: r.Retries, In: r.In, Out: r.Out, Local: r.Cause(),
	}
	out.TLS = terminatesTLS(c)
	out.TraceID, out.Sampled = traceID(r.TraceParent)
	if out.Denied {
		out.Backend = denied
	} else if r.Endpoint != nil {
		out.Backend = r.Endpoint.Address()
	}

	if route, client := routeOf(r); route != nil {
		out.Parent = route.parent
		out.Route = route.route
		if client.IsValid() {
			out.Client = netip.AddrPortFrom(client, 0)
		}
	}

	out.Detail = detailOf(r)
	if c.Original != nil {
		setOriginal(&out, c.Original)
	}
	o.cfg.Records.Add(&out)
}

// detailOf returns the error behind a record's constant reason, if it is known.
func detailOf(r *exchange.Record) string {
	if (r.Local == handshakeFailed || r.Local == exchange.RenegotiationFailed) && r.Endpoint != nil {
		return r.Endpoint.TLSError(r.Began)
	}
	detail, _ := r.Route.(exchange.Detail)
	return string(detail)
}

func terminatesTLS(c *exchange.Client) bool {
	_, ok := c.Conn.(interface{ ConnectionState() tls.ConnectionState })
	return ok
}

// serviceOf returns the Service that the client dialed or, for a gateway, the
// one that the route selected.
func (o *Observer) serviceOf(r *exchange.Record) lb.Name {
	switch c := r.Client; {
	case !o.cfg.Gateway && c.Port != nil:
		return c.Port.Key().Service
	case r.Port != nil && r.Port != c.Port, r.Port != nil && r.Endpoint != nil:
		return r.Port.Key().Service
	}
	return lb.Name{}
}

// setOriginal replaces the addresses of a policy's redirect with the real ones.
func setOriginal(out *proxyrecord.Record, s *policy.Flow) {
	out.Redirected = true
	out.Ingress = s.Direction == policy.Ingress
	out.Service = lb.Name{}
	out.Frontend = netip.AddrPort{}
	client := s.Pod
	server := s.Peer
	identity := s.PodIdentity
	if out.Ingress {
		client = s.Peer
		server = s.Pod
		identity = s.PeerIdentity
	}

	out.Client = netip.AddrPortFrom(client, 0)
	out.Backend = netip.AddrPortFrom(server,
		s.Port)
	out.ClientIdentity = uint32(identity)
}
