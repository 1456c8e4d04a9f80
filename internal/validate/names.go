// Package validate checks the names and addresses in stored values and in users' input.
package validate

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
)

// LabelName matches label values, and label names without their prefix
// (https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#syntax-and-character-set).
var LabelName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$`)
})

// IsMetadataKey reports whether key is a valid label or annotation key, with or
// without a prefix.
func IsMetadataKey(key string) bool {
	prefix, name, found := strings.Cut(key, "/")
	if !found {
		return LabelName().MatchString(key)
	}
	return IsSubdomain(prefix) && LabelName().MatchString(name)
}

// Name checks that name is a DNS label (RFC 1123: at most 63 of a-z, 0-9
// and "-"). The what argument identifies the field in the error.
func Name(field, name string) error {
	if !IsLabel(name, 63) {
		return fmt.Errorf("%s %s is not a DNS label (1 to 63 of a-z, 0-9 and \"-\")", field, Quote(name))
	}
	return nil
}

// Endpoint checks that endpoint is a pod's "namespace/name": a DNS label
// and a DNS subdomain of at most 253 characters.
func Endpoint(endpoint string) error {
	namespace, name, found := strings.Cut(endpoint, "/")
	if !found {
		return fmt.Errorf("endpoint %s is not NAMESPACE/NAME", Quote(endpoint))
	}
	if err := Name("endpoint's namespace", namespace); err != nil {
		return err
	}
	if !IsSubdomain(name) {
		return fmt.Errorf("endpoint's name %s is not a DNS subdomain (1 to 253 of a-z, 0-9, \"-\" and \".\")",
			Quote(name))
	}
	return nil
}

func IsSubdomain(name string) bool {
	if len(name) > 253 {
		return false
	}
	for label := range strings.SplitSeq(name, ".") {
		if !IsLabel(label, 253) {
			return false
		}
	}
	return true
}

// labelChars is a table, because comparisons mispredict on the random letters and
// digits in pod names.
var labelChars = func() (is [256]bool) {
	for _, c := range "abcdefghijklmnopqrstuvwxyz0123456789-" {
		is[c] = true
	}
	return is
}()

// IsLabel reports whether s has 1 to most characters from a-z, 0-9 and "-", and
// neither starts nor ends with "-". It avoids a regular expression because it
// runs for several names per backend on every slice change.
func IsLabel(s string, limit int) bool {
	if s == "" || len(s) > limit || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}
	for i := range len(s) {
		if !labelChars[s[i]] {
			return false
		}
	}
	return true
}

// Quote quotes s for an error message, truncated to 80 bytes.
func Quote(s string) string {
	if len(s) > 80 {
		s = s[:80] + "…"
	}
	return fmt.Sprintf("%q", s)
}
