package filter

import (
	"cmp"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// attributeNames has OpenSSL's short names, which backends of nginx parse. Package
// pkix lacks some of them, such as emailAddress.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST",
	"2.5.4.9": "street", "2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.13": "description",
	"2.5.4.15": "businessCategory", "2.5.4.17": "postalCode", "2.5.4.42": "GN", "2.5.4.43": "initials",
	"2.5.4.46": "dnQualifier", "2.5.4.65": "pseudonym", "2.5.4.97": "organizationIdentifier",
	"1.2.840.113549.1.9.1": "emailAddress", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// distinguishedName formats a DER name by RFC 2253, like nginx's $ssl_client_s_dn.
// The result is printable ASCII, and empty if the name is malformed.
func distinguishedName(der []byte) string {
	var name pkix.RDNSequence
	if _, err := asn1.Unmarshal(der, &name); err != nil {
		return ""
	}

	var out []byte
	for _, set := range slices.Backward(name) {
		separator := byte(',')
		for _, a := range slices.Backward(set) {
			if len(out) > 0 {
				out = append(out, separator)
			}
			separator = '+'
			out = append(append(out, cmp.Or(attributeNames[a.Type.String()], a.Type.String())...), '=')
			if text, ok := a.Value.(string); ok {
				out = appendAttribute(out, text)
			} else {
				encoded, _ := asn1.Marshal(a.Value) // It is empty for an unknown type.
				out = fmt.Appendf(out, "#%X", encoded)
			}
		}
	}
	return string(out)
}

func appendAttribute(out []byte, value string) []byte {
	for i := range len(value) {
		switch c := value[i]; {
		case c < ' ' || c > '~', c == ' ' && i == len(value)-1: // HTTP would strip a final space.
			out = fmt.Appendf(out, `\%02X`, c)
		case strings.IndexByte(`,+"\<>;`, c) >= 0, i == 0 && (c == '#' || c == ' '):
			out = append(out, '\\', c)
		default:
			out = append(out, c)
		}
	}
	return out
}
