package clustersetdns

import (
	"slices"
	"testing"

	"github.com/miekg/dns"
)

func FuzzRespond(f *testing.F) {
	for _, name := range []string{
		"_http._tcp.cart.shop.svc." + Zone, "db-0.east.DB.shop.svc." + Zone, `a\.` + Zone, "7.0.96.10.in-addr.arpa.",
	} {
		for _, kind := range []uint16{dns.TypeANY, dns.TypePTR} {
			query, _ := new(dns.Msg).SetQuestion(name, kind).Pack()
			f.Add(query)
		}
	}
	imports := examples()
	delete(imports, "shop/many")
	f.Fuzz(func(t *testing.T, data []byte) {
		var query dns.Msg
		if query.Unpack(data) != nil {
			return
		}
		m := Respond(imports, &query)
		foreign := slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Name != query.Question[0].Name })
		if _, err := m.Pack(); err != nil || m.Id != query.Id || foreign {
			t.Errorf("%v gets %v, %v", &query, m, err)
		}
	})
}
