package filter

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"
)

func TestDistinguishedName(t *testing.T) {
	email := asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 1}
	common := asn1.ObjectIdentifier{2, 5, 4, 3}
	for want, name := range map[string]pkix.RDNSequence{
		"emailAddress=a@b,CN=a": {{{Type: common, Value: "a"}}, {{Type: email, Value: "a@b"}}},
		// A value must neither pass for another attribute nor break a header.
		`CN=a\,CN=admin`:   {{{Type: common, Value: "a,CN=admin"}}},
		`CN=a\0D\0AX: y`:   {{{Type: common, Value: "a\r\nX: y"}}},
		`CN=\#J\C3\BCr\20`: {{{Type: common, Value: "#Jür "}}},
		"1.2.3=#020107":    {{{Type: asn1.ObjectIdentifier{1, 2, 3}, Value: 7}}},
	} {
		der, err := asn1.Marshal(name)
		if got := distinguishedName(der); got != want || err != nil {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}
