package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"causeway/internal/validate"
	"causeway/lb"
	"causeway/observe/api"
)

// serviceKinds are kubectl's names for the kind.
var serviceKinds = []string{"service", "services", "svc"}

// A ServiceRef is a Service as the command line names it.
type ServiceRef struct {
	// Name has no namespace if neither the text nor -n gave one.
	Name lb.Name
	// Literal is the other meaning of a text such as "services/shop", whose first
	// part may also be a namespace. It is zero for all other forms.
	Literal lb.Name
}

// NamespaceFlag adds -n, for the second argument of [ParseService].
func NamespaceFlag(cmd *cobra.Command, namespace *string) {
	cmd.Flags().StringVarP(namespace, "namespace", "n", "", "`NAMESPACE` of a name that has none (default \"default\")")
}

// ParseService parses NAME, NAMESPACE/NAME, NAME.NAMESPACE and
// NAME.NAMESPACE.svc[.DOMAIN], each optionally after "svc/", "service/" or
// "services/". namespace is the value of -n, or empty. It returns a usage error.
func ParseService(text, namespace string) (ServiceRef, error) {
	var ref ServiceRef
	kind, rest, hasKind := strings.Cut(text, "/")
	hasKind = hasKind && slices.Contains(serviceKinds, kind)
	if !hasKind {
		rest = text
	}

	ref.Name = splitService(rest)
	if ref.Name.Name == "" || strings.Contains(ref.Name.Name, "/") || strings.HasPrefix(rest, "/") {
		return ServiceRef{}, UsageError("invalid service name %q: use NAMESPACE/NAME, such as default/shop", text)
	}

	switch given := ref.Name.Namespace; {
	case given != "" && namespace != "" && given != namespace:
		return ServiceRef{}, UsageError("%s is in namespace %s, but -n is %s: remove one of them", text, given, namespace)
	case given == "" && namespace != "":
		ref.Name.Namespace = namespace
	case given == "" && hasKind:
		ref.Literal = lb.Name{Namespace: kind, Name: ref.Name.Name}
	}
	return ref, nil
}

// splitService is lb.ParseName, and also takes the short DNS name NAME.NAMESPACE.
func splitService(text string) lb.Name {
	name := lb.ParseName(text)
	if name.Namespace != "" {
		return name
	}

	plain, imported := strings.CutSuffix(text, lb.ImportSuffix)
	short, namespace, _ := strings.Cut(plain, ".")
	if short == "" || validate.Name("", namespace) != nil {
		return name
	}
	if imported {
		short += lb.ImportSuffix
	}
	return lb.Name{Namespace: namespace, Name: short}
}

// OrDefault returns the name, in the namespace "default" if it has none.
func (r ServiceRef) OrDefault() lb.Name {
	return lb.Name{Namespace: cmp.Or(r.Name.Namespace, "default"), Name: r.Name.Name}
}

// Query returns the argument of api.Client.ForService that selects all that r matches.
func (r ServiceRef) Query() string {
	if r.Name.Namespace == "" {
		return r.Name.Name
	}
	return r.Name.String()
}

// Matches reports whether a list that is filtered by r has a Service. A name
// without a namespace matches in all of them, and a name without
// [lb.ImportSuffix] also matches the ServiceImport.
func (r ServiceRef) Matches(shown lb.Name) bool {
	named := r.Name.Name == shown.Name || r.Name.Name+lb.ImportSuffix == shown.Name
	return named && (r.Name.Namespace == "" || r.Name.Namespace == shown.Namespace)
}

// Among returns the one Service that r means, given those that exist. In
// "services/shop", the first part is the kind only if default/shop exists and the
// namespace "services" is not in use.
func (r ServiceRef) Among(existing []lb.Name) lb.Name {
	name := r.OrDefault()
	if r.Literal == (lb.Name{}) {
		return name
	}

	exists := slices.ContainsFunc(existing, ServiceRef{Name: name}.Matches)
	isNamespace := slices.ContainsFunc(existing, func(n lb.Name) bool { return n.Namespace == r.Literal.Namespace })
	if exists && !isNamespace {
		return name
	}
	return r.Literal
}

// Resolve is Among for an agent's Services. It queries them only if r is ambiguous.
func (r ServiceRef) Resolve(ctx context.Context, c *api.Client) (lb.Name, error) {
	if r.Literal == (lb.Name{}) {
		return r.OrDefault(), nil
	}

	services, err := c.Services(ctx)
	if err != nil {
		return lb.Name{}, err
	}
	var existing []lb.Name
	for _, s := range services {
		existing = append(existing, s.ShownName())
	}
	return r.Among(existing), nil
}
