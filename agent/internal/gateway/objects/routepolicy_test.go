package objects

import (
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore/fake"
	"causeway/lb/routing"
)

const (
	policyYAML = `apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: login}
spec:
  targetRefs: [{kind: HTTPRoute, name: shop}]
  basicAuth: {secretRef: {name: users}}
`
	usersYAML = `{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: 'alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ='}}`
)

func TestApplyRoutePolicy(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always, tabletest.Shop("west", 2, "10.96.0.1"))
		rule := func() routing.Rule {
			t.Helper()
			<-time.After(time.Minute)
			id := routing.ID{Kind: routing.KindHTTPRoute, Namespace: "default", Name: "shop"}
			e, err := store.Get(t.Context(), routing.Key{Table: routing.Routes, ID: id}.String())
			if err != nil {
				t.Fatal(err)
			}
			c, _ := routing.Decode(e.Key, e.Value)
			return c.Route.Rules[0]
		}
		a.expect("POST", "", strings.Replace(policyYAML, "secretRef", "secret", 1), "unknown field")
		a.expect("POST", "", bothYAML+"---\n"+policyYAML, "RoutePolicy/default/login created [Invalid: basicAuth: Secret default/users does not exist")
		if rule().Closed == nil {
			t.Error("without the Secret, the route is open")
		}
		a.expect("POST", "", "---\n"+usersYAML, "created []")
		if filters := rule().Filters; len(filters) != 1 || filters[0].BasicAuth == nil {
			t.Errorf("the filters are %+v", filters)
		}
		a.expect("POST", "", policyYAML, "unchanged []")
		a.expect("DELETE", "?name=routepolicy/login", "", "deleted")
		if r := rule(); r.Closed != nil || len(r.Filters) > 0 {
			t.Errorf("without the policy, the rule is %+v", r)
		}
	})
}
