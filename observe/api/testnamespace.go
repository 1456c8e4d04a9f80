package api

import (
	"crypto/rand"
	"regexp"
	"strings"
)

// TestNamespacePrefix begins the name of each connectivity test's namespace.
const TestNamespacePrefix = "causeway-test-"

var testNamespace = regexp.MustCompile("^" + TestNamespacePrefix + "[a-z2-7]{8}$")

// NewTestNamespace returns a name for a connectivity test's namespace.
func NewTestNamespace() string { return TestNamespacePrefix + strings.ToLower(rand.Text()[:8]) }

// IsTestNamespace reports whether a name is one that NewTestNamespace returns.
func IsTestNamespace(name string) bool { return testNamespace.MatchString(name) }
