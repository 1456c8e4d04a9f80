package policies

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

func TestWarningAboutShadowAddresses(t *testing.T) {
	resolved := func(spec string) *policy.Policy {
		documents := parseDocuments(t, "east",
			"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {"+spec+"}}")
		return newEntry("east", documents[0], true).parsed.Resolve("east", nil)
	}
	withL7At := func(address string) view {
		tables := tabletest.New(t)
		key := lb.FrontendKey{Address: netip.MustParseAddr(address), Port: 80, Protocol: l4.TCP}
		tabletest.Put(t, tables, tables.Frontends, lb.Frontend{FrontendKey: key, L7: true})
		return view{Tables: tables, read: tables.DB.ReadTxn()}
	}
	const (
		toPods   = "podSelector: {matchLabels: {app: web}}, egress: [{to: [{podSelector: {}}]}]"
		toShadow = "egress: [{to: [{ipBlock: {cidr: 253.0.0.0/8}}], ports: [{port: 81}]}]"
	)

	for name, tc := range map[string]struct {
		spec, other, address string
		want                 bool
	}{
		"only pods":               {toPods, "", "253.96.0.1", true},
		"no shadow address":       {toPods, "", "10.96.0.1", false},
		"only ingress":            {"ingress: []", "", "253.96.0.1", false},
		"the CIDR":                {toShadow, "", "253.96.0.1", false},
		"the other family's CIDR": {toShadow, "", "fdca:5ffe::1", true},
		"everything":              {"egress: [{}]", "", "253.96.0.1", false},
		"DNS anywhere":            {"egress: [{ports: [{port: 53}]}]", "", "253.96.0.1", true},
		"by another policy":       {toPods, toShadow, "253.96.0.1", false},
		"for other pods":          {toPods, "podSelector: {matchLabels: {app: db}}, " + toShadow, "253.96.0.1", true},
	} {
		p := resolved(tc.spec)
		others := []*policy.Policy{resolved(tc.other)}
		v := withL7At(tc.address)
		for _, primary := range []primaryCNI{noPrimary, otherPrimary} {
			got := primary.shadowWarnings(p, others, v)
			if (len(got) > 0) != (tc.want && primary != noPrimary) {
				t.Errorf("%s, plugin %d: %q", name, primary, got)
			}
		}
	}
}
