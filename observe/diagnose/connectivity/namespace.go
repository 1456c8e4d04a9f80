package connectivity

import (
	"crypto/rand"
	"regexp"
	"strings"
)

// NamespacePrefix begins the name of each run's namespace.
const NamespacePrefix = "causeway-test-"

var namespaceSyntax = regexp.MustCompile("^" + NamespacePrefix + "[a-z2-7]{8}$")

// NewNamespace returns a name for a run's namespace.
func NewNamespace() string { return NamespacePrefix + strings.ToLower(rand.Text()[:8]) }

// IsNamespace reports whether a name is one that NewNamespace returns.
func IsNamespace(name string) bool { return namespaceSyntax.MatchString(name) }
