package install

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/internal/ports"
	"causeway/k8s/install/internal/jsontree"
)

func withUI(o *Options) {
	withWorkloads(o)
	o.Hubble = Hubble{Service: true, Port: 4244}
	o.UI = UI{
		Enabled: true, BasePath: "/causeway/", AgentPort: 8969, Observers: []string{"system:authenticated", `a "b": {c}`},
		AllowNamespaces: []string{"sso", "1"}, AllowGateways: true,
		AllowCIDRs:     []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")},
		TrustedProxies: []string{"proxy.sso.svc", "2001:db8::/64", "192.0.2.1"},
		UserHeader:     "X-Email", GroupsHeader: "X-Groups", UserPrefix: "https://id.example.com#", GroupPrefix: "oidc:",
	}
}

func TestUIOptionsAreChecked(t *testing.T) {
	for want, u := range map[string]UI{
		"require --ui":            {BasePath: "/causeway"},
		"--ui-base-path":          {Enabled: true, BasePath: "//example.com"},
		"--ui-user-header":        {Enabled: true, UserHeader: "X User"},
		"--ui-group-prefix":       {Enabled: true, GroupPrefix: "a --trusted-proxies=::/1"},
		`proxies "0.0.0.0/0"`:     {Enabled: true, TrustedProxies: []string{"0.0.0.0/0"}},
		`proxies "192.0.2.256"`:   {Enabled: true, TrustedProxies: []string{"192.0.2.256"}},
		"--ui-allow-namespaces":   {Enabled: true, AllowNamespaces: []string{"*"}},
		"want 192.0.2.0/24":       {Enabled: true, AllowCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}},
		"in use for --ui-agent-p": {Enabled: true, AgentPort: ports.Metrics},
	} {
		o := testOptions()
		o.UI = u
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", u, err, want)
		}
	}
}

func TestUIIsClosedAndReadOnlyByDefault(t *testing.T) {
	o := testOptions()
	o.UI.Enabled = true
	policy := jsontree.Text(render(t, o)["NetworkPolicy "+o.Namespace+"/"+UIName])
	if !strings.Contains(policy, `"policyTypes":["Ingress"]`) || strings.Contains(policy, `"ingress"`) {
		t.Errorf("the NetworkPolicy admits something: %s", policy)
	}
	var rights []string
	for _, r := range objectOf[rbacv1.ClusterRole](t, o, "ClusterRole", UIName).Rules {
		rights = append(rights, strings.Join(slices.Concat(r.Verbs, r.Resources), " "))
	}
	want := []string{"create tokenreviews", "create subjectaccessreviews", "list namespaces", "get certificatesigningrequests"}
	if !slices.Equal(rights, want) {
		t.Errorf("the UI may %q", rights)
	}
}

func TestUpgradeRemovesTheUIAndHubbleService(t *testing.T) {
	without := testOptions()
	with := testOptions()
	withUI(&with)
	gone, err := obsoleteObjects(with, without)
	all, _ := Objects(with)
	rest, _ := Objects(without)
	if err != nil || len(gone) == 0 || len(gone) != len(all)-len(rest) {
		t.Errorf("of %d added objects, an upgrade removes %v (%v)", len(all)-len(rest), gone, err)
	}
}
