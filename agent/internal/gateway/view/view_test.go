package view

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

func testView(t *testing.T) View {
	tables := tabletest.New(t)
	id := routing.ID{Kind: routing.KindGateway, Namespace: "infra", Name: "web"}
	public := netip.MustParseAddr("192.0.2.1")
	internal := netip.MustParseAddr("10.96.0.1")
	tabletest.Put(t, tables, tables.Gateways, &routing.Gateway{
		ID: id, Addresses: []netip.Addr{public, internal}, ClusterIPs: []netip.Addr{internal},
		Ports: []routing.Port{{Protocol: l4.TCP, Number: 80, NodePort: 30080}, {Protocol: l4.TCP, Number: 443}},
	})
	tabletest.Put(t, tables, tables.GatewayListeners,
		&routing.Listeners{ID: id, Gateway: id, Listeners: []routing.Listener{
			{Name: "https", Protocol: routing.HTTPS, Port: 443}, {Name: "http", Protocol: routing.HTTP, Port: 80},
		}})
	backend := func(name string, weight int32) routing.Backend {
		return routing.Backend{
			Service: lb.Name{Namespace: "shop", Name: name}, Port: "http", Weight: weight,
		}
	}
	route := func(name string, created int64, rules ...routing.Rule) *routing.Route {
		return &routing.Route{
			ID: routing.ID{Kind: routing.KindHTTPRoute, Namespace: "shop", Name: name}, Created: created, Rules: rules,
			Parents: []routing.Parent{
				{Listener: routing.ListenerKey{Of: id, Name: "http"}, Hostnames: []string{"shop"}},
			},
		}
	}
	at := func(path string) []routing.Match { return []routing.Match{{Path: path, PathType: routing.Prefix}} }
	tabletest.Put(t, tables, tables.GatewayRoutes, route("young", 2, routing.Rule{Matches: at("/")}), route("old", 1,
		routing.Rule{Matches: at("/"), Backends: []routing.Backend{backend("a", 3), backend("empty", 1)}, Filters: []routing.Filter{
			{RequestHeaders: &routing.HeaderEdit{Set: []routing.Header{{Name: "Authorization", Value: "SECRET"}}}},
			{Auth: &routing.Auth{URL: "https://sso/check?key=SECRET"}},
		}},
		routing.Rule{Matches: at("/empty"), Backends: []routing.Backend{backend("empty", 1)}},
		routing.Rule{Matches: at("/office"), Backends: []routing.Backend{backend("a", 1)}, Filters: []routing.Filter{
			{Sources: &routing.Sources{Allow: []netip.Prefix{netip.MustParsePrefix("10.9.0.0/16")}}},
		}},
		routing.Rule{Name: "by-address", Matches: []routing.Match{{
			Path: "/xff", Headers: []routing.FieldMatch{{Name: "x-forwarded-for", Value: "10.9.1.1"}},
		}}},
		routing.Rule{Matches: at("/closed"), Closed: &routing.Closed{Status: 503, Reason: "a reason"}},
		routing.Rule{Matches: []routing.Match{{Path: "/v", Method: "POST", Headers: []routing.FieldMatch{{Name: "v", Value: "2"}}}}, Filters: []routing.Filter{{Redirect: &routing.Redirect{Status: 302}}}},
	))
	target := func(cluster, address string, quarantined bool) lb.Target {
		return lb.Target{
			Port: backend("a", 0).Key(l4.TCP, lb.IPv4), Address: netip.MustParseAddr(address), Number: 8080, Cluster: cluster, Quarantined: quarantined,
		}
	}
	tabletest.Put(t, tables, tables.Targets, target("east", "10.1.0.1", true), target("west", "10.2.0.1", false))
	return View{
		Tables: tables, Announcements: func() []api.Announcement {
			return []api.Announcement{{Address: public, Node: "node1"}, {Address: internal}}
		},
		Listed: func() bool { return true }, Problems: func(context.Context) ([]api.GatewayObject, error) {
			return nil, errors.New("etcd is down")
		},
	}
}

// expectJSON checks that v's JSON has each part, written with ' for ".
func expectJSON(t *testing.T, v any, parts ...string) {
	t.Helper()
	text, _ := json.Marshal(v)
	for _, part := range parts {
		if !strings.Contains(string(text), strings.ReplaceAll(part, "'", `"`)) {
			t.Errorf("want %s in %s", part, text)
		}
	}
	if strings.Contains(string(text), "SECRET") {
		t.Errorf("a credential is in %s", text)
	}
}

func TestList(t *testing.T) {
	expectJSON(t, testView(t).List(t.Context()), `'addresses':['192.0.2.1'],'clusterIPs':['10.96.0.1']`,
		"etcd is down", `'node':'node1'}],`,
		`'listeners':[{'name':'http','protocol':'HTTP','port':80,'nodePort':30080,'routes':[{'kind':'HTTPRoute','namespace':'shop','name':'old'},`)
}

func TestListHasRoutesAndCertificates(t *testing.T) {
	v := testView(t)
	gateway := routing.ID{Kind: routing.KindGateway, Namespace: "infra", Name: "web"}
	secret := func(name string) routing.HostCertificate {
		return routing.HostCertificate{Certificate: routing.ID{Kind: routing.KindSecret, Namespace: "blog", Name: name}}
	}
	ingress := func(name, listener string, rule routing.Rule) *routing.Route {
		return &routing.Route{
			ID: routing.ID{Kind: routing.KindIngress, Namespace: "blog", Name: name}, Rules: []routing.Rule{rule},
			Parents:      []routing.Parent{{Listener: routing.ListenerKey{Of: gateway, Name: listener}}},
			Certificates: []routing.HostCertificate{secret("tls"), secret("tls"), secret("lost")},
		}
	}
	gone := routing.ServicePort{Service: lb.Name{Namespace: "blog", Name: "gone"}, Port: "80"}
	tabletest.Put(t, v.Tables, v.Tables.GatewayRoutes,
		ingress("blog", "https", routing.Rule{Host: "blog.example"}),
		ingress("blog/2", "http", routing.Rule{
			Host: "old.example", Backends: []routing.Backend{{ServicePort: gone, Weight: 1,
				Invalid: "no such Service"}},
		}))
	v.Leaf = func(id routing.ID) *x509.Certificate {
		if id.Name == "lost" {
			return nil
		}
		return &x509.Certificate{DNSNames: []string{"blog.example"},
			NotAfter: time.Date(2030, 1, 2, 0, 0, 0, 0, time.UTC)}
	}
	list := v.List(t.Context())
	expectJSON(t, list,
		`'certificates':[{'kind':'Secret','namespace':'blog','name':'tls','dnsNames':['blog.example'],`+
			`'notAfter':'2030-01-02T00:00:00Z'},{'kind':'Secret','namespace':'blog','name':'lost'}]`,
		`'name':'old','hostnames':['shop'],'backends':[{'service':'shop/a:http','ready':1},`+
			`{'service':'shop/empty:http','ready':0}],'problems':['a rule responds with 503: a reason']}`,
		`'name':'blog','hostnames':['blog.example','old.example'],`+
			`'backends':[{'service':'blog/gone:80','ready':0,'invalid':'no such Service'}]}`)
	if plain := list.Gateways[0].Listeners[0]; plain.Certificates != nil {
		t.Errorf("the listener %s has certificates", plain.Name)
	}
}

func TestExplain(t *testing.T) {
	v := testView(t)
	for _, tc := range []struct {
		q    api.GatewayQuestion
		want []string
	}{
		{api.GatewayQuestion{URL: "shop/x/../y"}, []string{
			`'path':'/y'`, "is the oldest", `'outranked':[{'route':{'kind':'HTTPRoute','namespace':'shop','name':'young'}`, "set Authorization", "25% fail",
			`'weight':3,'clusters':[{'cluster':'east','family':'IPv4','quarantined':['10.1.0.1:8080']},{'cluster':'west','family':'IPv4','ready':['10.2.0.1:8080']}]`,
		}},
		{api.GatewayQuestion{URL: "http://shop/empty", Gateway: "infra/web"}, []string{`'served':false,'status':503`, "more specific"}},
		{api.GatewayQuestion{URL: "http://shop:30080/closed"}, []string{`'served':false,'status':503`, "a reason"}},
		{api.GatewayQuestion{URL: "http://192.0.2.1/v", Method: "post", Headers: []string{"Host: shop", "V: 2"}}, []string{`'served':true,'status':302`}},
		{api.GatewayQuestion{URL: "shop/office"}, []string{`'served':true`}},
		{api.GatewayQuestion{URL: "shop/office", Source: "10.9.1.1"}, []string{`'served':true`}},
		{api.GatewayQuestion{URL: "shop/office", Source: "192.0.2.7"}, []string{`'served':false,'status':403`}},
		{api.GatewayQuestion{URL: "shop/xff", Source: "10.9.1.1"}, []string{`'name':'by-address'`}},
		{api.GatewayQuestion{URL: "shop/xff", Headers: []string{"X-Forwarded-For: 10.9.1.1"}}, []string{"25% fail"}},
		{api.GatewayQuestion{URL: "shop/", Source: "office"}, []string{"not an IP address"}},
		{api.GatewayQuestion{URL: "http://other/"}, []string{`'served':false,'status':404`, "no route attached"}},
		{api.GatewayQuestion{URL: "https://shop/"}, []string{"no certificate for shop"}},
		{api.GatewayQuestion{URL: "http://shop:81/"}, []string{"no gateway listens"}},
		{api.GatewayQuestion{URL: "http://shop/", Gateway: "nope"}, []string{"no gateway named"}},
		{api.GatewayQuestion{URL: "ftp://shop/"}, []string{"is not a URL that a gateway serves"}},
		{api.GatewayQuestion{URL: "http://shop/", Headers: []string{"V"}}, []string{"Name: value"}},
	} {
		if answers, err := v.explain(t.Context(), tc.q); err != nil {
			expectJSON(t, err.Error(), tc.want...)
		} else {
			expectJSON(t, answers, tc.want...)
		}
	}
}

func TestExplainChecksNetworkPolicies(t *testing.T) {
	v := testView(t)
	for _, tc := range []struct {
		side api.PolicySide
		err  error
		want []string
	}{
		{api.PolicySide{Allowed: true}, nil, []string{`'outcome':'forwarded to a backend'`}},
		{api.PolicySide{Why: "isolated by shop/web"}, nil,
			[]string{`'served':false,'status':503`, "isolated by shop/web", "causeway.io/entity: ingress"}},
		{api.PolicySide{}, errors.New("west is down"), []string{`'served':true`, "network policies"}},
	} {
		v.ExplainPolicy = func(_ context.Context, q api.PolicyQuestion) ([]api.PolicyAnswer, error) {
			expectJSON(t, q, `'from':'ingress','to':'10.2.0.1','port':8080`)
			return []api.PolicyAnswer{{Egress: api.PolicySide{Allowed: true}, Ingress: tc.side}}, tc.err
		}
		answers, _ := v.explain(t.Context(), api.GatewayQuestion{URL: "shop/office", Source: "10.9.1.1"})
		expectJSON(t, answers, tc.want...)
	}
}
