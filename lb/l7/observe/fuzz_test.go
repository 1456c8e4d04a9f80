package observe

import (
	"bytes"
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
			m != nil && (m[1] != string(id) || sampled != strings.Contains("13579bdf", header[len(header)-1:])) {
			t.Errorf("%q has the ID %q, sampled: %t", header, id, sampled)
		}
	})
}
