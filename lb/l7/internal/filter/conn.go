package filter

import (
	"context"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// Conn is the [exchange.Router] of one client connection.
type Conn struct {
	f      *Filters
	client *exchange.Client
	// address is the client's IP as text.
	address string
	held    atomic.Pointer[holding]

	// For a connection to a Gateway:
	port     match.Port
	internal bool
	tls      *session // nil without TLS

	// For a connection to a Service:
	service   routing.ServicePort
	namespace string
}

// Gateway returns the router of a connection to a Gateway.
func (f *Filters) Gateway(client *exchange.Client, at match.Frontend) *Conn {
	return &Conn{
		f: f, client: client, address: client.Address.Addr().String(), port: at.Port,
		internal: at.Internal,
	}
}

// Service returns the router of a connection to a Service, or nil if its port
// has neither routes nor filters.
func (f *Filters) Service(client *exchange.Client) *Conn {
	if !f.HasRoutes(client.Port) {
		return nil
	}
	namespace, _, _ := strings.Cut(client.Pod.Endpoint, "/")
	return &Conn{
		f: f, client: client, address: client.Address.Addr().String(),
		service:   servicePort(client.Port),
		namespace: namespace,
	}
}

// HasRoutes reports whether a port has any route or filter.
func (f *Filters) HasRoutes(p *balance.Port) bool { return f.Index.IsParent(servicePort(p)) }

func servicePort(p *balance.Port) routing.ServicePort {
	return routing.ServicePort{Service: p.Key().Service, Port: p.Key().Port}
}

func (c *Conn) inMesh() bool { return c.service.Port != "" }

// Admits reports whether a Gateway's source ranges include the client.
func (c *Conn) Admits(g *routing.Gateway) bool {
	return c.internal || len(g.SourceRanges) == 0 || routing.Contains(g.SourceRanges, c.client.Address.Addr())
}

// clientGuard is a guard that also has rules about a gateway's clients.
type clientGuard interface {
	Admits(client netip.Addr, port uint16, r exchange.Request, serverName []byte) bool
}

// policyAdmits reports whether the gateway's network policies admit a client. r is nil for a stream.
func (c *Conn) policyAdmits(client netip.Addr, r exchange.Request, serverName []byte) bool {
	guard, ok := c.client.Guard.(clientGuard)
	return !ok || guard.Admits(client, c.port.Number, r, serverName)
}

// request is the state of one call of Route. It must stay on the stack, so
// filters take it as an argument and never store it.
type request struct {
	match.Request
	conn    *Conn
	message exchange.Message
	plan    *exchange.Plan
	ctx     context.Context

	gateway *routing.Gateway // nil in the mesh
	parent  routing.ID
	entry   *match.Entry // noEntry without a match
	// from is the original client, as trusted hops report it.
	from match.Origin
	// unmerged is the backend's path and query with the client's repeated slashes,
	// or nil. Filters see only the merged form.
	unmerged []byte

	// mayBlock is set within Plan.Await.
	mayBlock bool
	// certified is set once a filter has verified the client's certificate.
	certified bool

	pipeline pipeline
	settings settings
	quota    quota
}

// Route implements [exchange.Router].
func (c *Conn) Route(m exchange.Message, plan *exchange.Plan) { c.route(c.f.ctx, false, m, plan) }

func (c *Conn) await(ctx context.Context, m exchange.Message, plan *exchange.Plan) {
	c.route(ctx, true, m, plan)
}

func (c *Conn) route(ctx context.Context, mayBlock bool, m exchange.Message, plan *exchange.Plan) {
	r := &request{conn: c, message: m, plan: plan, ctx: ctx, entry: noEntry, mayBlock: mayBlock}
	r.from = match.Origin{Address: c.client.Address.Addr(), Chain: c.address, HTTPS: c.tls != nil}
	var found match.Result
	if c.inMesh() {
		found = c.findInMesh(r)
	} else {
		found = c.findInGateway(r)
	}

	var rule *rule
	blocks := r.pipeline.outer != nil && r.pipeline.outer.blocks
	if found.Entry != nil {
		rule = prepared(found.Entry.Rule)
		r.entry = found.Entry
		blocks = r.pipeline.lookAhead(r, rule, found.Canary) || blocks
	}

	switch {
	case blocks && !mayBlock:
		r.pipeline.restart = true
	case rule == nil:
		r.pipeline.serveUnmatched(r, found.ToHTTPS)
	default:
		r.pipeline.serve(r, rule, found)
	}
	if r.pipeline.restart {
		// Only the plan has changed so far, so routing can restart where
		// blocking is allowed.
		plan.Reset()
		plan.Await = c.await
		return
	}
	c.f.cfg.Observer.Annotate(m, plan)
}

func (r *request) respond(status int, reason string) {
	r.plan.Status = status
	r.plan.Reason = reason
}

func (r *request) parse() bool {
	var err error
	m := r.message
	if r.Request, err = match.Parse(m.Method(), m.Host(), m.Path(), r.plan.Forwarded(m)); err != nil {
		r.respond(http.StatusBadRequest, err.Error())
	}
	return err == nil
}

func (r *request) checkMatch(found match.Result, err error) match.Result {
	switch {
	case err != nil:
		r.respond(http.StatusBadRequest, err.Error())
	case found.Entry == nil && !found.ToHTTPS:
		r.respond(http.StatusNotFound, "no route")
	default:
		return found
	}
	return match.Result{}
}

func (c *Conn) findInGateway(r *request) (none match.Result) {
	index := c.f.Index
	r.parent = c.port.Gateway
	r.gateway = index.Gateway(c.port.Gateway)
	if r.gateway == nil {
		r.parent = routing.ID{}
		return r.checkMatch(none, nil)
	}
	if !c.Admits(r.gateway) {
		r.respond(http.StatusForbidden, sourceNotAllowed)
		return none
	}
	if !r.parse() {
		return none
	}

	l := index.Listener(c.port, r.Host)
	if l == nil {
		return r.checkMatch(none, nil)
	}
	if !c.serves(l) {
		r.respond(http.StatusMisdirectedRequest, misdirected)
		return none
	}

	c.forwardAtEdge(r, l)
	if !c.policyAdmits(r.from.Address, r.message, nil) {
		r.respond(http.StatusForbidden, balance.ErrForbidden.Error())
		return none
	}
	r.Plain, r.pipeline.outer = !r.from.HTTPS, listenerSteps(l)
	return r.checkMatch(index.Find(l, &r.Request))
}

// serves reports whether the connection was set up for a listener. A client may
// reuse it for another host, whose listener may require a client certificate.
func (c *Conn) serves(l *match.Listener) bool {
	if c.tls == nil {
		return l.Protocol == routing.HTTP
	}
	return l.Protocol == routing.HTTPS && c.tls.validFor(c.f, c.port, l)
}

func (c *Conn) findInMesh(r *request) (none match.Result) {
	index := c.f.Index
	r.parent = routing.ID{
		Kind: routing.KindService, Namespace: c.service.Service.Namespace,
		Name: c.service.Service.Name,
	}
	c.forwardInMesh(r)
	outer := c.f.serviceSteps(c.service)
	if outer == nil && !index.AppliesInMesh(c.service, c.namespace) {
		c.toService(r)
		return none
	}
	if !r.parse() {
		return none
	}

	r.pipeline.outer = outer
	found, routed, err := index.FindInMesh(c.service, c.namespace, &r.Request)
	if !routed {
		c.toService(r)
		return none
	}
	return r.checkMatch(found, err)
}

// toService forwards a request that no route applies to, as if there were none.
func (c *Conn) toService(r *request) {
	port := c.client.Port
	if current, ok := c.f.cfg.Table.Port(port.Key()); ok {
		port = current
	}
	r.plan.Port, r.plan.App = port, port.Route().App
}

// family is the IP family of the backends that the connection prefers.
func (c *Conn) family() lb.Family {
	if c.inMesh() {
		return c.client.Port.Key().Family
	}
	return lb.IPv4
}
