package dnswatch

import (
	"slices"
	"testing"

	"github.com/miekg/dns"
)

// FuzzResponse allows only addresses of the question's family, from records whose
// name the response leads to.
func FuzzResponse(f *testing.F) {
	const name = "db.example."
	var seed dns.Msg
	for _, text := range []string{
		name + " 30 CNAME a.example.", "A.example. 5 A 192.0.2.1", "a.example. 60 AAAA 2001:db8::1",
		"other.example. 1 A 192.0.2.2", "a.example. 9 CNAME " + name,
	} {
		record, err := dns.NewRR(text)
		if err != nil {
			f.Fatal(err)
		}
		seed.Answer = append(seed.Answer, record)
		packed, _ := seed.Pack()
		f.Add(packed, dns.TypeA)
		f.Add(packed, dns.TypeAAAA)
	}

	f.Fuzz(func(t *testing.T, packed []byte, kind uint16) {
		var response dns.Msg
		if response.Unpack(packed) != nil || (kind != dns.TypeA && kind != dns.TypeAAAA) {
			return
		}

		found := addressesOf(response.Answer, name, kind)
		answersName := slices.ContainsFunc(response.Answer, func(r dns.RR) bool { return dns.CanonicalName(r.Header().Name) == name })
		for _, address := range found.addresses {
			if !answersName || address.Is4() != (kind == dns.TypeA) {
				t.Errorf("%s is taken from\n%v", address, response.Answer)
			}
		}
		if found.ttl < 0 || found.ttl > maxPause {
			t.Errorf("the next query is due in %v", found.ttl)
		}
	})
}
