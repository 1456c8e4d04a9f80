package observe

import (
	"bytes"
	"net/url"
	"regexp"
	"strings"
	"testing"
)

func FuzzTraceParent(f *testing.F) {
	f.Add("00-0123456789abcdef0123456789abcdef-0123456789abcdef-0b")
	valid := regexp.MustCompile(`^00-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}$`)
	f.Fuzz(func(t *testing.T, header string) {
		id, sampled := traceID([]byte(header))
		m := valid.FindStringSubmatch(header)
		if len(bytes.Trim(id, "0123456789abcdef")) > 0 ||
			(m != nil && (m[1] != string(id) || sampled != strings.Contains("13579bdf", header[len(header)-1:]))) {
			t.Errorf("%q has the ID %q, sampled: %t", header, id, sampled)
		}
	})
}

// FuzzReferrer checks that the access log gets no credentials from a URL.
func FuzzReferrer(f *testing.F) {
	f.Add("https://al:secret@shop.test:8443/a;session=1/b?token=2#c")
	f.Add("/a;b//c@d")
	f.Fuzz(func(t *testing.T, header string) {
		logged := referrer([]byte(header))
		if len(logged) > maxLoggedValue || strings.ContainsAny(logged, "?#") {
			t.Errorf("%q is logged as %q", header, logged)
		}
		if sent, err := url.Parse(header); err != nil || sent.Host == "" {
			return
		}
		if u, err := url.Parse(logged); err == nil && u.User != nil {
			t.Errorf("%q is logged with its user, as %q", header, logged)
		}
	})
}
