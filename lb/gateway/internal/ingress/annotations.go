package ingress

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"causeway/internal/annotations"
)

// Prefixes of annotations.
const (
	nginx     = "nginx.ingress.kubernetes.io/"
	cilium    = "ingress.cilium.io/"
	ciliumOld = "io.cilium.ingress/"
)

// underscores is Causeway's form of ingress-nginx's enable-underscores-in-headers,
// for an Ingress or its class.
const underscores = "causeway.io/underscores-in-headers"

// Causeway's settings for an Ingress or its class. Those for HSTS have the names
// and defaults of ingress-nginx's ConfigMap, except that hsts is off.
const (
	hsts           = "causeway.io/hsts"
	hstsMaxAge     = "causeway.io/hsts-max-age"
	hstsSubdomains = "causeway.io/hsts-include-subdomains"
	hstsPreload    = "causeway.io/hsts-preload"
	catchAll       = "causeway.io/default-backend-for-all-hosts"
	authVerify     = "causeway.io/auth-url-verify"
)

// DefaultCertificate, on an IngressClass, names the Secret for hosts without one.
const DefaultCertificate = "causeway.io/default-certificate"

// authCASecret names a Secret in the Ingress's namespace, so a class cannot set it.
const authCASecret = "causeway.io/auth-url-ca-secret"

// annotation is a value with the key that it was found under. The key is empty
// if the Ingress does not have it.
type annotation struct{ key, value string }

func (a annotation) set() bool { return a.key != "" }

// get returns the first of some synonyms that the Ingress has. A name that is missing
// from package annotations stays unread, and is reported as unsupported.
func (t *translation) get(keys ...string) (found annotation) {
	for _, key := range keys {
		_, known := annotations.Lookup(key)
		if value, ok := t.Annotations[key]; ok && known {
			t.read[key] = true
			if !found.set() {
				found = annotation{key, strings.TrimSpace(value)}
			}
		}
	}
	return found
}

// getOrClass returns the Ingress's annotation, or else that of its class.
func (t *translation) getOrClass(key string) annotation {
	a := t.get(key)
	if value, ok := t.ClassAnnotations[key]; ok && !a.set() {
		a = annotation{key + " of the IngressClass", strings.TrimSpace(value)}
	}
	return a
}

func (t *translation) getCilium(name string) annotation { return t.get(cilium+name, ciliumOld+name) }

func (t *translation) hasPrefix(prefixes ...string) bool {
	for key := range t.Annotations {
		if hasAnyPrefix(key, prefixes...) {
			return true
		}
	}
	return false
}

func hasAnyPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(s, p) })
}

// mustBe words the problem of a malformed value.
func (a annotation) mustBe(what string) string {
	return fmt.Sprintf("is %.100q, but must be %s", a.value, what)
}

func (t *translation) invalid(a annotation, what string) {
	t.warn(ReasonInvalid, "annotation %s %s. It is ignored", a.key, a.mustBe(what))
}

func parseBool(value string) (on, ok bool) {
	switch strings.ToLower(value) {
	case "enabled", "on":
		return true, true
	case "disabled", "off":
		return false, true
	}
	on, err := strconv.ParseBool(value)
	return on, err == nil
}

// flag returns a Boolean annotation, or unset if there is none. A malformed one
// counts as malformed, which callers set to the safer choice.
func (t *translation) flag(a annotation, unset, malformed bool) bool {
	if !a.set() {
		return unset
	}
	on, ok := parseBool(a.value)
	if !ok {
		t.warn(ReasonInvalid, "annotation %s %s. It is treated as %t", a.key, a.mustBe("true or false"), malformed)
		return malformed
	}
	return on
}

// number returns an integer annotation, or otherwise if it is unset or invalid.
func (t *translation) number(a annotation, least, most, otherwise int) int {
	if !a.set() {
		return otherwise
	}
	n, err := strconv.Atoi(a.value)
	if err != nil || n < least || n > most {
		t.invalid(a, fmt.Sprintf("a number from %d to %d", least, most))
		return otherwise
	}
	return n
}

// oneOf returns the choice that an annotation names, ignoring case, or "".
func (t *translation) oneOf(a annotation, choices ...string) string {
	for _, choice := range choices {
		if strings.EqualFold(a.value, choice) {
			return choice
		}
	}
	if a.set() {
		t.invalid(a, "one of "+strings.Join(choices, ", "))
	}
	return ""
}

// nginxBodySize is ingress-nginx's default limit, which it also uses in place of an invalid one.
const nginxBodySize = 1 << 20

// bodySize parses a limit in nginx's notation of a number of bytes.
func (t *translation) bodySize(a annotation) int64 {
	if !a.set() {
		return 0
	}
	digits := strings.ToLower(a.value)
	shift := 0
	for i, unit := range []string{"k", "m", "g"} {
		if rest, ok := strings.CutSuffix(digits, unit); ok {
			digits = rest
			shift = 10 * (i + 1)
			break
		}
	}
	n, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64>>shift {
		t.warn(ReasonInvalid, "annotation %s %s. It is treated as 1m", a.key, a.mustBe("a size such as 1024, 512k, 8m or 1g"))
		return nginxBodySize
	}
	return n << shift
}

// list splits a value at commas, and drops empty items.
func list(value string) (items []string) {
	for item := range strings.SplitSeq(value, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			items = append(items, item)
		}
	}
	return items
}
