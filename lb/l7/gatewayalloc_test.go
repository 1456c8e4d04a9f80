package l7

import (
	"iter"
	"net/netip"
	"testing"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// bareRequest is "GET http://a.test/" without headers.
type bareRequest struct{ method, host, path []byte }

func (r *bareRequest) Method() []byte                  { return r.method }
func (r *bareRequest) Host() []byte                    { return r.host }
func (r *bareRequest) Path() []byte                    { return r.path }
func (*bareRequest) Field(string) []byte               { return nil }
func (*bareRequest) Fields() iter.Seq2[[]byte, []byte] { return func(func([]byte, []byte) bool) {} }
func (*bareRequest) Protocol() exchange.Protocol       { return exchange.HTTP1 }

func TestRoutingThroughAllScopesDoesNotAllocate(t *testing.T) {
	e := newEdge(t, nil, listenerWith(plain, onlyLoopback))
	web := e.service("web", netip.MustParseAddrPort("127.0.0.1:1")) // Nothing is sent.
	e.route(routing.KindHTTPRoute, "web", under("/", web, onlyLoopback))
	e.putRows(filtersRow(web.ServicePort, onlyLoopback))
	at, _ := e.filters.Index.Frontend(addr(t, e.address))
	router := e.filters.Gateway(&exchange.Client{Address: addr(t, e.address)}, at)
	request := &bareRequest{[]byte("GET"), []byte("a.test"), []byte("/")}
	plan := new(exchange.Plan)
	allocations := testing.AllocsPerRun(1000, func() {
		plan.Reset()
		router.Route(request, plan)
	})
	want(t, "the request is forwarded", plan.Status == 0 && plan.Port != nil, true)
	want(t, "allocations", allocations, 0)
}
