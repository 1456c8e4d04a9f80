package policy

import (
	"net/netip"
	"testing"
)

type request struct{ method, host string }

func (r request) Method() []byte    { return []byte(r.method) }
func (r request) Host() []byte      { return []byte(r.host) }
func (request) Path() []byte        { return []byte("/") }
func (request) Field(string) []byte { return nil }

func TestNamesThatShareAnAddress(t *testing.T) {
	get := new(Expression)
	if err := get.UnmarshalText([]byte("GET")); err != nil {
		t.Fatal(err)
	}
	rule := func(name Pattern, l7 *L7) Rule { return Rule{Peers: []Peer{{Name: name}}, L7: l7} }
	token := []HeaderCheck{{Name: "authorization", Value: "token", Mismatch: MismatchReplace}}
	api := rule("api.example", &L7{Inspection: &Inspection{HTTP: []HTTP{{Method: get, Checks: token}}}})
	sni := rule("api.example", &L7{ServerNames: []Pattern{"api.example"}})
	login := rule("login.example", nil)
	wildcard := rule("*.example", nil)
	anyHTTP := rule("login.example", &L7{HTTP: []HTTP{{}}})
	byCIDR := Rule{Peers: []Peer{{Name: "login.example"}, {Block: netip.MustParsePrefix("192.0.2.0/24")}}}
	send := func(method, host string) Said { return Said{Request: request{method, host}, Rewrites: true} }
	for name, c := range map[string]struct {
		rules    []Rule
		protocol Protocol
		content  Said
		want     string
	}{
		"the restricted name":         {[]Rule{api, login}, TCP, send("DELETE", "api.example"), "denied"},
		"its header":                  {[]Rule{login, api}, TCP, send("GET", "API.example:80"), "changed"},
		"the other name":              {[]Rule{api, login}, TCP, send("GET", "login.example"), "allowed"},
		"a malformed Host":            {[]Rule{api, login}, TCP, send("DELETE", "login.example:@api.example"), "denied"},
		"an address as Host":          {[]Rule{api, login}, TCP, send("DELETE", "192.0.2.1"), "denied"},
		"another name's L7 rule":      {[]Rule{api, anyHTTP}, TCP, send("DELETE", "api.example"), "denied"},
		"another name's header":       {[]Rule{api, anyHTTP}, TCP, send("GET", "login.example"), "allowed"},
		"a pattern for the same name": {[]Rule{api, wildcard}, TCP, send("DELETE", "api.example"), "allowed"},
		"a CIDR":                      {[]Rule{api, byCIDR}, TCP, send("DELETE", "api.example"), "allowed"},
		"no SNI":                      {[]Rule{sni, login}, TCP, Said{TLS: true}, "denied"},
		"another protocol":            {[]Rule{sni, login}, TCP, Said{}, "allowed"},
		"the same under an HTTP rule": {[]Rule{api, login}, TCP, Said{}, "denied"},
		"QUIC":                        {[]Rule{sni, login}, UDP, Said{}, "denied"},
	} {
		policies := []*Policy{{Tier: Network, Specs: []Spec{{Isolates: [2]bool{Egress: true}, Rules: c.rules}}}}
		conn := &Connection{
			From: End{Kind: Pod}, Protocol: c.protocol, Said: &c.content,
			To: End{Kind: World, Address: netip.MustParseAddr("192.0.2.1")},
		}
		conn.To.Names = []string{"api.example", "login.example"}
		set := Compile(policies, &conn.From, nil)
		permit := set.Judge(Egress, peersOf(set, &conn.To), c.protocol, 80, false)
		got := "denied"
		if permit.Allows(&c.content) {
			got = "allowed"
			if len(permit.Rewrite(&c.content).Mismatches) > 0 {
				got = "changed"
			}
		}
		if v := Decide(policies, Egress, conn); got != c.want || v.Allowed != (c.want != "denied") {
			t.Errorf("%s: want %s; in the proxy it is %s, and Decide says: %s", name, c.want, got, v)
		}
	}
}
