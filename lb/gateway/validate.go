package gateway

import (
	"fmt"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"strings"

	"golang.org/x/net/http/httpguts"
	"k8s.io/apimachinery/pkg/util/validation"
)

// Outside Kubernetes no CRD validation has run, so everything that a proxy
// relies on is checked here.

// maxRegex is the CRDs' longest value. It bounds what a proxy has to compile.
const maxRegex = 4096

// maxRepeated bounds what counted repetitions add to an expression. Without it,
// 4 KiB can compile to tens of megabytes, in the controller and in every proxy.
const maxRepeated = 2000

// checkHostname accepts a lower-case DNS name and, if allowed, "*.SUFFIX".
func checkHostname(name string, wildcard bool) error {
	rest := name
	if wildcard {
		rest = strings.TrimPrefix(name, "*.")
	}
	if _, err := netip.ParseAddr(name); err == nil {
		return fmt.Errorf("hostname %q is an IP address", name)
	}
	if len(name) > validation.DNS1123SubdomainMaxLength || len(validation.IsDNS1123Subdomain(rest)) > 0 {
		return fmt.Errorf("hostname %.256q is not a lower-case DNS name", name)
	}
	return nil
}

func checkRegex(pattern string) error {
	if len(pattern) > maxRegex {
		return fmt.Errorf("a regular expression has more than %d bytes", maxRegex)
	}
	if re, err := syntax.Parse(pattern, syntax.Perl); err == nil && expandedSize(re) > len(pattern)+maxRepeated {
		return fmt.Errorf("the counted repetitions of %.128q add up to more than %d: use * or +", pattern, maxRepeated)
	}
	// Proxies anchor it, which an unterminated \Q would defeat.
	for _, form := range []string{pattern, "^(?:" + pattern + ")$"} {
		if _, err := regexp.Compile(form); err != nil {
			return fmt.Errorf("%.128q is not an RE2 regular expression: %.128s", pattern, strings.TrimPrefix(err.Error(), "error parsing regexp: "))
		}
	}
	return nil
}

// expandedSize counts an expression's characters, classes and assertions, with
// x{3} as xxx.
func expandedSize(re *syntax.Regexp) (n int) {
	if re.Op == syntax.OpLiteral {
		return len(re.Rune)
	}
	for _, sub := range re.Sub {
		n += expandedSize(sub)
	}
	n = max(n, 1)
	if re.Op == syntax.OpRepeat {
		n *= max(re.Min, re.Max, 1)
	}
	return n
}

func checkHeaderName(name string) error {
	if !httpguts.ValidHeaderFieldName(name) {
		return fmt.Errorf("%.64q is not a valid header name", name)
	}
	return nil
}

// checkHeaderEdit rejects edits that would change how a message is framed or
// what the connection is used for. The value is not quoted: it may be a token.
func checkHeaderEdit(name, value string) error {
	if err := checkHeaderName(name); err != nil {
		return err
	}
	switch strings.ToLower(name) {
	case "connection", "content-length", "expect", "host", "http2-settings", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade":
		return fmt.Errorf("header %s cannot be modified", name)
	}
	if !httpguts.ValidHeaderFieldValue(value) {
		return fmt.Errorf("the value of header %.64s contains a control character", name)
	}
	return nil
}

// checkPath accepts an absolute path that can be put in a request line as it is.
func checkPath(path string) error {
	if !strings.HasPrefix(path, "/") {
		return fmt.Errorf("path %.128q does not start with /", path)
	}
	isHex := func(i int) bool { return i < len(path) && strings.IndexByte("0123456789abcdefABCDEF", path[i]) >= 0 }
	for i := range len(path) {
		if c := path[i]; c <= ' ' || c >= 0x7f || c == '?' || c == '#' || c == '\\' || (c == '%' && !(isHex(i+1) && isHex(i+2))) {
			return fmt.Errorf("path %.128q contains %q, which must be percent-encoded", path, path[i:i+1])
		}
	}
	return nil
}
