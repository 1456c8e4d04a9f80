package view

import (
	"net/netip"
	"reflect"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// withScopes adds filters to the HTTP listener and to the Service shop/a.
func withScopes(t *testing.T, ofListener, ofService []routing.Filter) View {
	v := testView(t)
	id := routing.ID{Kind: routing.KindGateway, Namespace: "infra", Name: "web"}
	tabletest.Put(t, v.Tables, v.Tables.GatewayListeners, &routing.Listeners{
		ID: id, Gateway: id,
		Listeners: []routing.Listener{{Name: "http", Protocol: routing.HTTP, Port: 80, Filters: ofListener}},
	})
	a := routing.ServicePort{Service: lb.Name{Namespace: "shop", Name: "a"}, Port: "http"}
	tabletest.Put(t, v.Tables, v.Tables.GatewayRoutes, &routing.Route{
		ID:      routing.ID{Kind: routing.KindRoutePolicy, Namespace: "shop", Name: "p"},
		Parents: []routing.Parent{{Service: a}}, Filters: ofService,
	}, &routing.Route{
		ID:      routing.ID{Kind: routing.KindHTTPRoute, Namespace: "shop", Name: "scoped"},
		Parents: []routing.Parent{{Listener: routing.ListenerKey{Of: id, Name: "http"}, Hostnames: []string{"api"}}},
		Rules: []routing.Rule{
			{
				Backends: []routing.Backend{{ServicePort: a, Weight: 1}},
				Filters:  []routing.Filter{{CORS: &routing.CORS{}}},
			},
			{Matches: []routing.Match{{Path: "/secure"}}, Filters: []routing.Filter{{Redirect: routing.ToHTTPS}}},
		},
	})
	return v
}

func TestExplainFollowsAllScopes(t *testing.T) {
	type filters = []routing.Filter
	password := routing.Filter{BasicAuth: &routing.BasicAuth{}}
	limit := routing.Filter{RateLimit: &routing.RateLimit{}}
	office := routing.Filter{Sources: &routing.Sources{Allow: []netip.Prefix{netip.MustParsePrefix("10.9.0.0/16")}}}
	perUser := routing.Filter{RateLimit: &routing.RateLimit{Header: "x-user"}}
	login := routing.Filter{BasicAuth: &routing.BasicAuth{UserHeader: "x-user"}}
	root := api.GatewayQuestion{URL: "api/"}
	for _, tc := range []struct {
		listener, service filters
		q                 api.GatewayQuestion
		want              []string
	}{
		{nil, nil, root, []string{`'served':true,'outcome':'forwarded to a backend'`}},
		{filters{perUser, login}, nil, root, []string{
			"the password check and the per-user rate limit", "'filters':['listener: require a password",
		}},
		{filters{perUser}, filters{login}, root, []string{"listener, after authentication: limit each value of x-user"}},
		{filters{limit, password}, filters{office}, root, []string{
			"if it passes the rate limit, the password check and the source ranges, forwarded to a backend",
			"listener: require a password", "Service: allow only clients in 10.9.0.0/16",
		}},
		{nil, filters{office}, api.GatewayQuestion{URL: "api/", Source: "192.0.2.7"}, []string{
			`'served':false,'status':403`, "source ranges do not admit 192.0.2.7",
		}},
		{filters{office}, nil, api.GatewayQuestion{URL: "other/", Source: "192.0.2.7"}, []string{`'status':403`}},
		{filters{password}, nil, api.GatewayQuestion{URL: "other/"}, []string{
			"if it passes the password check, the gateway responds with 404",
		}},
		{filters{password}, nil, api.GatewayQuestion{URL: "api/secure"}, []string{`'served':true,'status':308`}},
		{filters{password}, nil, api.GatewayQuestion{
			URL: "api/", Method: "OPTIONS", Headers: []string{"Origin: a", "Access-Control-Request-Method: PUT"},
		}, []string{`'served':true,'status':204`}},
		{nil, filters{{ClientCertificate: &routing.ClientCertificate{}}}, root, []string{
			`'served':false`, "needs HTTPS",
		}},
		{filters{{Respond: &routing.Respond{Status: 503, Body: "SECRET"}}}, nil, root, []string{
			`'served':false,'status':503`,
		}},
		{filters{{RateLimit: &routing.RateLimit{Requests: 3, Burst: 2}}}, nil, root, []string{"with a burst of 3"}},
		{filters{{JWT: &routing.JWT{PassPreflights: true}}}, nil, api.GatewayQuestion{
			URL: "other/", Method: "OPTIONS", Headers: []string{"Origin: a", "Access-Control-Request-Method: PUT"},
		}, []string{`'outcome':'the gateway responds with 404`, "except for CORS preflights"}},
		{filters{{}}, nil, root, []string{`'served':false,'status':500`}},
	} {
		answers, err := withScopes(t, tc.listener, tc.service).explain(t.Context(), tc.q)
		if err != nil {
			t.Fatal(err)
		}
		expectJSON(t, answers, tc.want...)
	}
}

func TestListHasTheFiltersOfScopes(t *testing.T) {
	filters := []routing.Filter{{HSTS: &routing.HSTS{Value: "max-age=1"}}}
	list := withScopes(t, filters, filters).List(t.Context())
	expectJSON(t, list.Filters,
		`{'service':'shop/a:http','from':{'kind':'RoutePolicy','namespace':'shop','name':'p'},`+
			`'filters':['HSTS max-age=1']}`,
		`{'listener':'http','from':{'kind':'Gateway','namespace':'infra','name':'web'},'filters':['HSTS max-age=1']}`)
	if len(list.ServiceRoutes) > 0 {
		t.Errorf("a Service's filters are listed as a route: %v", list.ServiceRoutes)
	}
}

func TestEveryFilterIsDescribed(t *testing.T) {
	unknown := describeFilters([]routing.Filter{{}}).String()
	for field := range reflect.TypeFor[routing.Filter]().Fields() {
		var f routing.Filter
		reflect.ValueOf(&f).Elem().FieldByIndex(field.Index).Set(reflect.New(field.Type.Elem()))
		if describeFilters([]routing.Filter{f}).String() == unknown {
			t.Errorf("%s has no description", field.Name)
		}
	}
}
