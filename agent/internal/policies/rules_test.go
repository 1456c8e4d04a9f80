package policies

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"causeway/observe/api"
)

func TestRulesOfAPolicy(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		n.apply(cnp("client",
			`egress: [{toEndpoints: [{matchLabels: {app: friend}}], toPorts: [{ports: [{port: "80", protocol: TCP}],
			rules: {http: [{method: GET, headers: ["X-Key: secret"]}]}}]}, {toServices: [{k8sService: {serviceName: shop}}]}]`))
		get := func(name string) (any, error) {
			return n.getRules(httptest.NewRequestWithContext(n.Context(), "GET",
				"/?kind=CiliumNetworkPolicy&namespace=default&name="+name, nil))
		}
		rules, err := get("client")
		if err != nil {
			n.Fatal(err)
		}
		got := fmt.Sprintf("%+v", rules.(api.PolicyRules).Specs)
		for _, want := range []string{
			"app=client", "DefaultDeny:[egress]", "Action:allow", "app=friend", "80/TCP", "GET", "Services with",
			"L7:HTTP requests: GET with x-key",
		} {
			if !strings.Contains(got, want) || strings.Contains(got, "secret") {
				n.Errorf("want %q and no header value: %s", want, got)
			}
		}
		if all := n.AllRules(); len(all) != 1 || all[0].Name != "client" || fmt.Sprintf("%+v", all[0].Specs) != got {
			n.Errorf("a bundle would have %+v", all)
		}
		if _, err := get("other"); api.StatusOf(err) != 404 {
			n.Errorf("an unknown policy: got %v, want status 404", err)
		}
	})
}
