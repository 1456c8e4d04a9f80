package rollback

import (
	"regexp"
	"slices"
	"strings"
)

var newSyntax = Loss{
	Feature: "new Ingress and Envoy syntax", Effect: "the objects would be rejected, and their requests would fail",
	Fix: "remove or rewrite those settings",
}

// A syntaxRule finds a new form of a value, which the tables of kinds and annotations
// cannot express.
type syntaxRule struct {
	kinds       []string
	since, what string
	uses        func(Object) bool
}

const nginx = "nginx.ingress.kubernetes.io/"

var envoyKinds = []string{"CiliumEnvoyConfig", "CiliumClusterwideEnvoyConfig"}

var syntaxRules = []syntaxRule{
	{[]string{"Ingress"}, "0.5.0", "a location in server-snippet",
		nginxValue("server-snippet", `(?m)^([^#\n]*[;}])?\s*location\s`)},
	{[]string{"Ingress"}, "0.5.0", `a synonym of "on" in auth-tls-verify-client`,
		nginxValue("auth-tls-verify-client", `^(O[Nn]|oN|(?i:true|t|1|enabled))$`)},
	{envoyKinds, "0.5.0", "a command operator in ext_authz's headers",
		envoyValue(`%`, "authorizationrequest.headerstoadd.value", "grpcservice.initialmetadata.value")},
	{envoyKinds, "0.5.0", "%REQ(:SCHEME)%, or %REQUEST_HEADER% of a pseudo-header",
		envoyValue(`(?i)%REQ\(:SCHEME\)%|%REQUEST_HEADER\(:`, "header.value")},
}

func nginxValue(name, pattern string) func(Object) bool {
	return func(o Object) bool {
		value, ok := o.annotations()[nginx+name]
		return ok && regexp.MustCompile(pattern).MatchString(strings.TrimSpace(value))
	}
}

// envoyValue matches the format strings whose path has one of the suffixes. Those are in
// lower case without underscores, because Envoy accepts two spellings of each field.
func envoyValue(pattern string, suffixes ...string) func(Object) bool {
	var has func(path string, value any) bool
	has = func(path string, value any) bool {
		switch v := value.(type) {
		case string:
			return slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(path, s) }) &&
				regexp.MustCompile(pattern).MatchString(withoutEscapes(v))
		case []any:
			return slices.ContainsFunc(v, func(item any) bool { return has(path, item) })
		case map[string]any:
			for name, field := range v {
				if has(path+"."+strings.ToLower(strings.ReplaceAll(name, "_", "")), field) {
					return true
				}
			}
		}
		return false
	}
	return func(o Object) bool { return has("", o.at("spec.resources")) }
}

// withoutEscapes removes each literal "%%", but not where two operators meet.
func withoutEscapes(format string) string {
	return regexp.MustCompile(`%%|(%[^%]+%)`).ReplaceAllString(format, "$1")
}
