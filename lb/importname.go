package lb

import (
	"regexp"
	"strings"
	"sync"

	"causeway/internal/validate"
)

// Tables, JSON and metrics identify a multi-cluster service by its [DerivedName].
// Users read and type NAME.clusterset. The suffix tells it from the local Service
// NAME, and cannot collide, because a Service's name has no dot.

// ImportSuffix ends the name under which a multi-cluster service is shown.
//
// A name without the suffix selects both the import and the local Service. Where only one can
// be shown, as in policy explain, l7 tap and the UI's Service page, the local one is
// preferred. In JSON, Services and flows have the import's plain name in the field "import".
// Hubble's API has only the plain name.
const ImportSuffix = ".clusterset"

// ClustersetDomain is the DNS zone of multi-cluster services.
const ClustersetDomain = "clusterset.local"

// ParseName parses NAMESPACE/NAME, NAME.NAMESPACE.svc[.DOMAIN], or a NAME, whose
// namespace is then empty. A name in [ClustersetDomain] gets [ImportSuffix].
func ParseName(text string) Name {
	if namespace, name, ok := strings.Cut(text, "/"); ok {
		return Name{namespace, name}
	}
	if name, host, _, ok := ParseDNSName(text); ok && host == "" {
		return name
	}
	return Name{Name: text}
}

// ParseDNSName parses [HOST.]NAME.NAMESPACE.svc[.DOMAIN]. A name in
// [ClustersetDomain] gets [ImportSuffix].
func ParseDNSName(text string) (name Name, host, domain string, ok bool) {
	short, domain, ok := strings.Cut(strings.ToLower(strings.TrimSuffix(text, "."))+".", ".svc.")
	i := strings.LastIndexByte(short, '.')
	if !ok || i < 0 {
		return Name{}, "", "", false
	}

	name = Name{short[i+1:], short[:i]}
	i = strings.LastIndexByte(name.Name, '.')
	if i >= 0 {
		host = name.Name[:i]
		name.Name = name.Name[i+1:]
	}

	domain = strings.TrimSuffix(domain, ".")
	if domain == ClustersetDomain {
		name.Name += ImportSuffix
	}
	return name, host, domain, true
}

// StoredName returns the derived name for a name with [ImportSuffix], and any
// other unchanged.
func StoredName(shown Name) Name {
	if name, ok := strings.CutSuffix(shown.Name, ImportSuffix); ok {
		return DerivedName(Name{shown.Namespace, name})
	}
	return shown
}

// ShownName is the inverse of [StoredName]. imported is from [ImportName].
func ShownName(stored Name, imported string) Name {
	if imported != "" {
		stored.Name = imported + ImportSuffix
	}
	return stored
}

// ImportName returns the name of the ServiceImport that a service's declarations
// are derived from, or "".
func ImportName(declared []Service) string {
	for i := range declared {
		if name, ok := declared[i].DerivedOf(); ok && validate.IsLabel(name.Name, 63) {
			return name.Name
		}
	}
	return ""
}

var derivedInText = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`[a-z0-9-]+/derived-[0-9a-f]{16}[a-z0-9-]*`)
})

// ShowImports replaces each NAMESPACE/derived-HASH in a text with its [ShownName].
// importName returns "" for a name that it does not know.
func ShowImports(text string, importName func(derived Name) string) string {
	if !strings.Contains(text, "/derived-") {
		return text
	}
	return derivedInText().ReplaceAllStringFunc(text, func(match string) string {
		name := ParseName(match)
		return ShownName(name, importName(name)).String()
	})
}
